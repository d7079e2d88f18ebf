package identity

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func withEpoch(epoch uint64) Bootstrap {
	b := testBootstrap()
	b.Epoch = epoch
	return b
}

// legacyDir creates the format 1 directory of an admitted node 1.
func legacyDir(t *testing.T, epoch uint64) (string, storedIdentity) {
	t.Helper()
	dir, s := t.TempDir(), newIdentity(1, withEpoch(epoch))
	s.Format = legacyFormat
	require.NoError(t, s.write(dir))
	write(lockFile, "")(t, dir)
	write(incarnationFile, "7\n")(t, dir)
	write(peersFile, `{"admitted":true,"met":{}}`)(t, dir)
	for _, name := range []string{MachinesDir, RaftDir} {
		require.NoError(t, os.Mkdir(filepath.Join(dir, name), 0o700))
		write(filepath.Join(name, "data"), name)(t, dir)
	}
	return dir, s
}

func TestMigrate_ResumesAfterEveryStep(t *testing.T) {
	steps := len(migrationSteps("", storedIdentity{}))
	for done := range steps + 1 {
		t.Run(fmt.Sprint(done), func(t *testing.T) {
			dir, legacy := legacyDir(t, 3)
			original := list(t, dir)
			delete(original, lockFile)
			for _, step := range migrationSteps(dir, legacy)[:done] {
				require.NoError(t, step())
				s, err := read(dir)
				require.NoError(t, err)
				require.Greater(t, s.Format, legacyFormat, "an old binary must reject the directory")
			}
			for start := range 2 {
				id, err := Open(dir, 1, withEpoch(3))
				require.NoError(t, err)
				require.Equal(t, start == 0 && done < steps, id.JustMigrated)
				require.Equal(t, withEpoch(4), id.Bootstrap)
				require.NotEqual(t, legacy.Directory, id.Directory.String())
				require.False(t, id.Peers.Admitted())
				require.NoDirExists(t, filepath.Join(dir, MachinesDir))
				require.NoDirExists(t, filepath.Join(dir, RaftDir))
				require.Equal(t, original, list(t, filepath.Join(dir, ArchiveDir)))
				require.NoError(t, id.Close())
			}
		})
	}
}

// Members must agree on the epoch even if one of them was never admitted.
func TestMigrate_UnusedDirectory(t *testing.T) {
	dir, _ := legacyDir(t, 3)
	for _, name := range archivedFiles {
		require.NoError(t, os.RemoveAll(filepath.Join(dir, name)))
	}
	id, err := Open(dir, 1, withEpoch(3))
	require.NoError(t, err)
	require.Equal(t, withEpoch(4), id.Bootstrap)
	require.NoError(t, id.Close())
}

func TestMigrate_AcceptsOldAndNewEpoch(t *testing.T) {
	dir, _ := legacyDir(t, 3)
	for _, epoch := range []uint64{2, 5, 4, 3, 4, 2, 5} {
		id, err := Open(dir, 1, withEpoch(epoch))
		if epoch != 3 && epoch != 4 {
			require.ErrorAs(t, err, new(*MismatchError))
			require.NotErrorIs(t, err, errNeverJoined, "deleting the directory would lose the epoch")
			continue
		}
		require.NoError(t, err)
		require.Equal(t, withEpoch(4), id.Bootstrap)
		require.NoError(t, id.Close())
		require.NoError(t, os.RemoveAll(filepath.Join(dir, ArchiveDir)))
	}

	// A directory that was not migrated accepts only its own epoch.
	s := newIdentity(1, withEpoch(4))
	require.False(t, s.isEpochAlias(3) || s.isEpochAlias(5))
}

func TestMigrate_FailsWithoutSideEffects(t *testing.T) {
	requireFails := func(dir string, configured Bootstrap, want string) {
		t.Helper()
		before := list(t, dir)
		_, err := Open(dir, 1, configured)
		require.ErrorContains(t, err, want)
		require.Equal(t, before, list(t, dir))
	}
	dir, _ := legacyDir(t, token.MaxEpoch)
	requireFails(dir, withEpoch(token.MaxEpoch), "epoch 1023 is the maximum")

	dir, _ = legacyDir(t, 3)
	other := withEpoch(3)
	other.Groups++
	requireFails(dir, other, "groups: directory was created with 8")

	lock, err := lockDir(dir, os.O_RDWR)
	require.NoError(t, err)
	requireFails(dir, withEpoch(3), ErrInUse.Error())
	require.NoError(t, lock.Unlock())

	require.NoError(t, os.MkdirAll(filepath.Join(dir, ArchiveDir, RaftDir), 0o700))
	requireFails(dir, withEpoch(3), "earlier migration")
}
