package datadir

import (
	"cmp"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

func rolledBack(s *State) { s.Discard = RolledBack }

func retired(s *State) { s.Retire(catalog.Decision{Retire: catalog.CauseLost}, 7) }

// newest returns the path of the newest store in dir.
func newest(t *testing.T, dir string) string {
	stores, err := Stores(dir)
	require.NoError(t, err)
	return stores[0]
}

func TestOpen_ReplacesStore(t *testing.T) {
	for cause, change := range map[Cause]func(*State){RolledBack: rolledBack, Retired: retired} {
		t.Run(string(cause), func(t *testing.T) {
			dir, old := memberDir(t, change)
			previous := newest(t, dir)
			data := list(t, previous)
			require.NoError(t, os.MkdirAll(filepath.Join(dir, tempDir, RaftDir), 0o700)) // left by a crash

			want := State{Format: Format, Cluster: "billing", Node: 1, Discarded: cause}
			if cause == RolledBack {
				want.Catalog = old.Catalog
			} else {
				want.Counter = 7
				want.Retired = &catalog.Retirement{Catalog: old.Catalog}
			}
			for _, replaced := range []string{previous, ""} {
				id := mustOpen(t, dir)
				require.NoError(t, id.Close())
				want.Store = cmp.Or(want.Store, id.State().Store)
				want.Incarnation++
				want.BootIDs = append([]uuid.UUID{id.BootID}, id.Earlier...)
				require.NotEqual(t, old.Store, want.Store)
				require.Equal(t, want, id.State())
				require.Equal(t, replaced, id.Replaced)
				require.Equal(t, data, list(t, previous))
				require.NoDirExists(t, filepath.Join(id.Path, RaftDir))
			}
		})
	}
}

func TestOpen_ResumesIntactStore(t *testing.T) {
	damaged := Options{Verify: func(string, State) error { return ErrCorrupt }}
	for name, tc := range map[string]struct {
		old, provisional func(*State)
		resumes          bool
	}{
		"found by Open":         {unchanged, unchanged, true},
		"found by the replicas": {func(s *State) { s.Discard = Corrupt }, unchanged, true},
		"rolled back":           {rolledBack, unchanged, false},
		"new store is bound":    {unchanged, func(s *State) { s.WasAdmitted = true }, false},
		"new store has retired": {unchanged, retired, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir, old := memberDir(t, tc.old)
			for _, change := range []func(*State){unchanged, tc.provisional} {
				id, err := damaged.Open(dir, "billing", 1)
				require.NoError(t, err)
				require.NotEqual(t, old.Store, id.State().Store)
				s := id.State()
				change(&s)
				require.NoError(t, id.save(s))
				require.NoError(t, id.Close())
			}
			id := mustOpen(t, dir)
			defer id.Close()
			require.Equal(t, tc.resumes, id.State().Store == old.Store)
		})
	}
}

func TestOpen_RefusesMergedDirectories(t *testing.T) {
	dir, _ := memberDir(t, unchanged)
	other, _ := memberDir(t, unchanged)
	store := newest(t, other)
	require.NoError(t, os.Rename(store, filepath.Join(dir, filepath.Base(store))))
	require.ErrorContains(t, openErr(t, dir, "billing", 1), "different data directories")
}

// A catalog of the old cluster may be stored between a retirement and the next start.
func TestSetCatalog_KeepsRetirement(t *testing.T) {
	_, s := memberDir(t, retired)
	newer := *s.Catalog
	newer.Version++
	s.SetCatalog(&newer)
	require.NotNil(t, s.next().Retired)
	require.Nil(t, s.next().Catalog)
}

func TestDeleteOldStores_KeepsOtherEntries(t *testing.T) {
	dir, _ := memberDir(t, rolledBack)
	previous := newest(t, dir)
	others := []string{RaftDir, identityFile, "LOCK", "palisade-1-notes", filepath.Base(previous) + " copy"}
	for _, name := range others {
		write(name, "not ours")(t, dir)
	}
	id := mustOpen(t, dir)
	defer id.Close()
	deleted, err := id.DeleteOldStores()
	require.NoError(t, err)
	require.Equal(t, []string{previous}, deleted)
	files := list(t, dir)
	for _, name := range others {
		require.Equal(t, "not ours", files[name])
	}
	require.Len(t, files, len(others)+2, "the lock file and one identity file")
}

func TestOpen_ReplacesRemovedStore(t *testing.T) {
	dir, old := memberDir(t, func(s *State) { s.Store = newState("", 0).Store })
	id := mustOpen(t, dir)
	defer id.Close()
	require.Equal(t, Removed, id.State().Discarded)
	require.Equal(t, old.Catalog, id.State().Catalog)
	require.False(t, id.State().WasAdmitted)
}

func TestOpen_DetectsEveryChangedDigit(t *testing.T) {
	dir, _ := memberDir(t, unchanged)
	dir = newest(t, dir)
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
