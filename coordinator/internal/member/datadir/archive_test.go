package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

func rolledBack(s *State) { s.Discard = RolledBack }

func recovery(s State) catalog.Bootstrap {
	b := testBootstrap()
	b.Epoch, b.Recover.From = 4, s.Catalog.ID
	return b
}

func TestArchive_ResumesAfterCrash(t *testing.T) {
	for cause, change := range map[string]func(*State){"rollback": rolledBack, "recovery": unchanged} {
		// A crash can keep any subset of the renames. At -1, the archive does not exist yet.
		for moved := -1; moved < 1<<len(dataFiles); moved++ {
			t.Run(fmt.Sprint(cause, moved), func(t *testing.T) {
				dir, old := memberDir(t, change)
				data, archive, b := list(t, dir), archivePath(dir, old.Directory), testBootstrap()
				delete(data, lockFile)
				delete(data, identityFile)
				if cause == "recovery" {
					b = recovery(old)
				}

				// Open stores the successor before it moves any data.
				s, err := read(dir)
				require.NoError(t, err)
				s, err = s.successor(dir, b)
				require.NoError(t, err)
				s.Incarnation++
				require.NoError(t, (&Identity{Dir: dir}).store(s))
				for i, name := range dataFiles {
					if moved >= 0 {
						require.NoError(t, makeDir(archive))
					}
					if moved > 0 && moved>>i&1 == 1 {
						require.NoError(t, os.Rename(filepath.Join(dir, name), filepath.Join(archive, name)))
					}
				}

				want := State{Format: Format, Cluster: "billing", Node: 1, Directory: s.Directory, Incarnation: 1}
				switch cause {
				case "rollback":
					want.Catalog, want.Discarded = old.Catalog, RolledBack
				case "recovery":
					old.Catalog.Groups = nil
					want.MinEpoch, want.Retired = 4, &catalog.Retired{Directory: old.Directory, Catalog: *old.Catalog}
				}
				require.NotEqual(t, old.Directory, want.Directory)
				for _, wantArchive := range []string{archive, ""} {
					id := mustOpen(t, dir) // clearing Recover does not undo the retirement
					require.NoError(t, id.Close())
					want.Incarnation++
					want.BootIDs = append([]uuid.UUID{id.BootID}, id.Earlier...)
					require.Equal(t, want, id.State())
					require.Equal(t, wantArchive, id.Archive)
					require.Equal(t, data, list(t, archive))
					require.Len(t, list(t, dir), len(data)+2)
				}
			})
		}
	}
}

func TestArchive_SameBackupTwice(t *testing.T) {
	dir, backup := memberDir(t, rolledBack)
	require.NoError(t, mustOpen(t, dir).Close())
	require.NoError(t, (&Identity{Dir: dir}).store(backup))
	writeData(t, dir)
	require.NoError(t, mustOpen(t, dir).Close())
	require.NoDirExists(t, filepath.Join(dir, RaftDir))
}

func TestArchive_FailsWithoutSideEffects(t *testing.T) {
	requireFails := func(dir string, b catalog.Bootstrap, want string) {
		t.Helper()
		require.ErrorContains(t, openErr(t, dir, "billing", 1, b), want)
	}
	dir, s := memberDir(t, unchanged)
	b := recovery(s)
	b.Epoch--
	requireFails(dir, b, "Config.Epoch")
	require.NoError(t, os.Mkdir(filepath.Join(dir, identityFile+".new"), 0o700))
	requireFails(dir, recovery(s), identityFile) // no data moves before the new ID is durable
}
