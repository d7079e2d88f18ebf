//go:build unix

package integration

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// Node 3 receives a snapshot, and then replaces its store.
func TestDataDirectory_IsPrivate(t *testing.T) {
	testutil.Integration(t)
	testutil.ClearUmask(t)
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, locktest.WithSnapshotEntries(harness.SnapshotEntries))
		lagging := c.Node(3)
		lagging.Kill()
		c.Node(1).CompactLogs(t)
		lagging.Restart()
		require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
		lagging.Close()
		require.NoError(t, filepath.WalkDir(lagging.Dir(), func(path string, entry fs.DirEntry, err error) error {
			if err == nil && strings.HasPrefix(entry.Name(), "MANIFEST") {
				return os.Remove(path)
			}
			return err
		}))
		lagging.Restart()
		require.NoError(t, lagging.WaitAvailable(harness.Context(t)))

		var paths []string
		for _, n := range c.Nodes() {
			n.Close()
			paths = append(paths, testutil.RequirePrivate(t, n.Dir())...)
		}
		for _, part := range []string{"palisade-2-", ".gbsnap", ".log", "identity.json"} {
			require.Contains(t, strings.Join(paths, " "), part)
		}
	})
}

// Unlike package locktest, member.Open uses the default file systems.
func TestDataDirectory_IsPrivateInOpenDirectory(t *testing.T) {
	testutil.Integration(t)
	testutil.ClearUmask(t)
	dir := t.TempDir()
	require.NoError(t, os.Chmod(dir, 0o777))
	c, err := member.Open(t.Context(), member.Config{Dir: dir, Size: 1, Groups: 1})
	require.NoError(t, err)
	require.NoError(t, c.Close())
	testutil.RequirePrivate(t, dir)
}
