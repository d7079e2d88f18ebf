package testutil

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Golden compares text with the file testdata/golden/name, which holds a stored or wire format.
// It never changes an existing file. If the file is missing, Golden creates it and fails the test.
func Golden(t testing.TB, name, text string) {
	t.Helper()
	path := filepath.Join("testdata", "golden", name)
	want, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
		t.Fatalf("created %s; review it and run the test again", path)
	}
	require.NoError(t, err)
	require.Equal(t, string(want), text, `the format in %s is frozen; see "Changing a format" in docs/internals/formats.md`, path)
}
