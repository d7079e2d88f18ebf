package repotest

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A change to a format must not pass by changing its golden file too. The list has the form of
// the output of sha256sum.
func TestGolden_FilesAreFrozen(t *testing.T) {
	const (
		list   = "testdata/golden.sha256"
		advice = `see "Changing a format" in docs/internals/formats.md`
	)
	text, err := os.ReadFile(list)
	require.NoError(t, err)
	frozen := map[string]string{} // checksums by path
	for line := range strings.Lines(string(text)) {
		sum, name, _ := strings.Cut(strings.TrimSpace(line), "  ")
		frozen[name] = sum
	}

	require.NoError(t, fs.WalkDir(repo, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.Contains(name, "/testdata/golden/") {
			return err
		}
		data, err := fs.ReadFile(repo, name)
		sum := fmt.Sprintf("%x", sha256.Sum256(data))
		switch frozen[name] {
		case sum:
		case "":
			t.Errorf("a golden file is new; add this line to %s:\n%s  %s", list, sum, name)
		default:
			t.Errorf("%s is frozen, but has changed; %s", name, advice)
		}
		delete(frozen, name)
		return err
	}))
	for name := range frozen {
		t.Errorf("%s is frozen, but is missing; %s", name, advice)
	}
}
