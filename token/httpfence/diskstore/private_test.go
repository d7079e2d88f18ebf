//go:build unix

package diskstore

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

func TestOpen_CreatesPrivateFiles(t *testing.T) {
	testutil.ClearUmask(t)
	dir := t.TempDir()
	require.NoError(t, os.Chmod(dir, 0o777))
	for fence := range token.Token(2) { // the second Open writes a table
		s, err := Open(dir, Config{})
		require.NoError(t, err)
		require.NoError(t, s.Save(t.Context(), "r", httpfence.Change{Highest: fence + 1}))
		require.NoError(t, s.Close())
	}
	require.Contains(t, strings.Join(testutil.RequirePrivate(t, dir), " "), ".sst")
}
