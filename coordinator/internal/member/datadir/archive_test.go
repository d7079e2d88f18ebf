package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/uuid"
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
		for _, moved := range []bool{false, true} {
			t.Run(fmt.Sprint(cause, moved), func(t *testing.T) {
				dir, old := memberDir(t, change)
				data, archive := list(t, dir), archivePath(dir, old.Directory)
				delete(data, lockFile)

				// Open stores the successor before it moves any data.
				s, err := read(dir)
				require.NoError(t, err)
				s = s.successor(dir)
				s.Incarnation++
				require.NoError(t, archiveIdentity(dir, s))
				require.NoError(t, (&Identity{Dir: dir}).store(s))
				if moved {
					require.NoError(t, os.Rename(filepath.Join(dir, RaftDir), filepath.Join(archive, RaftDir)))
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
				for _, wantArchived := range []bool{true, false} {
					id := mustOpen(t, dir)
					require.NoError(t, id.Close())
					want.Incarnation++
					want.BootIDs = append([]uuid.UUID{id.BootID}, id.Earlier...)
					require.Equal(t, want, id.State())
					require.Equal(t, wantArchived, id.Archived)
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
	_, err := Open(dir, "billing", 1)
	require.ErrorContains(t, err, identityFile)
	require.DirExists(t, filepath.Join(dir, RaftDir), "data moved before the new ID was durable")
}

// A catalog of the old cluster may be stored between the commit of a recovery and the archiving.
func TestSetCatalog_KeepsCommittedRecovery(t *testing.T) {
	_, s := memberDir(t, recovered)
	newer := *s.Catalog
	newer.Version++
	s.SetCatalog(&newer)
	require.True(t, s.Retiring())
}

func TestArchive_KeepsOne(t *testing.T) {
	dir, first := memberDir(t, rolledBack)
	// discard archives the directory after change has been applied to its state.
	discard := func(change func(*State)) catalog.DirectoryID {
		id := mustOpen(t, dir)
		writeData(t, dir)
		require.NoError(t, id.Update(func(s *State) bool {
			change(s)
			s.Discard = Corrupt
			return true
		}))
		require.NoError(t, id.Close())
		require.NoError(t, mustOpen(t, dir).Close())
		require.NoDirExists(t, filepath.Join(dir, RaftDir))
		return id.State().Directory
	}

	discard(unchanged)
	require.Equal(t, []string{archivePath(dir, first.Directory)}, otherArchives(dir, ""), "a directory without replicas displaced the archive")

	third := discard(func(s *State) {
		s.Catalog.Members[0].Directory = s.Directory
		s.Started = 1
	})
	require.Equal(t, []string{archivePath(dir, third)}, otherArchives(dir, ""))
}

func TestOpen_ArchivesRemovedDirectory(t *testing.T) {
	dir, old := memberDir(t, func(s *State) { s.Directory = newState("", 0).Directory })
	id := mustOpen(t, dir)
	defer id.Close()
	require.Equal(t, Removed, id.State().Discarded)
	require.Equal(t, old.Catalog, id.State().Catalog)
	require.False(t, id.State().Bound)
}

func TestOpen_DetectsEveryChangedDigit(t *testing.T) {
	dir, _ := memberDir(t, unchanged)
	original := list(t, dir)[identityFile]
	for i, c := range original {
		if c < '0' || c > '9' {
			continue
		}
		write(identityFile, original[:i]+string(c^1)+original[i+1:])(t, dir)
		_, err := read(dir)
		require.ErrorIs(t, err, ErrCorrupt, "offset %d", i)
	}
}
