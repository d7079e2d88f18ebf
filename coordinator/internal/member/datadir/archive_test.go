package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

func rolledBack(s *State) { s.Discard = RolledBack }

var testRecovery = &catalog.Recovery{
	Settings: catalog.Settings{Epoch: 4, MaxTTL: time.Minute}, Groups: 1, Members: []catalog.Member{{ID: 1, Address: "a:1"}},
}

func recovered(s *State) { s.Recovery = testRecovery }

func TestArchive_ResumesAfterCrash(t *testing.T) {
	for cause, change := range map[string]func(*State){"rollback": rolledBack, "recovery": recovered} {
		// A crash can keep any subset of the renames. At -1, the archive does not exist yet.
		for moved := -1; moved < 1<<len(dataFiles); moved++ {
			t.Run(fmt.Sprint(cause, moved), func(t *testing.T) {
				dir, old := memberDir(t, change)
				data, archive := list(t, dir), archivePath(dir, old.Directory)
				delete(data, lockFile)
				delete(data, identityFile)

				// Open stores the successor before it moves any data.
				s, err := read(dir)
				require.NoError(t, err)
				s = s.successor()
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
					want.Recovery, want.Discarded = testRecovery, Recovered
					want.MinEpoch, want.Retired = 4, &catalog.Retired{Directory: old.Directory, Catalog: *old.Catalog}
				}
				require.NotEqual(t, old.Directory, want.Directory)
				for _, wantArchive := range []string{archive, ""} {
					id := mustOpen(t, dir)
					require.NoError(t, id.Close())
					want.Incarnation++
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
	dir, _ := memberDir(t, recovered)
	require.NoError(t, os.Mkdir(filepath.Join(dir, identityFile+".new"), 0o700))
	require.ErrorContains(t, openErr(t, dir, "billing", 1), identityFile) // no data moves before the new ID is durable
}

// A catalog of the old cluster may be stored between the commit of a recovery and the archiving.
func TestSetCatalog_KeepsCommittedRecovery(t *testing.T) {
	_, s := memberDir(t, recovered)
	newer := *s.Catalog
	newer.Version++
	s.SetCatalog(&newer)
	require.True(t, s.Retiring())
}
