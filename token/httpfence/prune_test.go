package httpfence

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/token"
)

// future is a cutoff at which every low fence is prunable, whenever it was used.
var future = time.Date(2200, time.January, 1, 0, 0, 0, 0, time.UTC)

// forEachStore runs test in virtual time. Each call of restart returns a new guard on the same
// data.
func forEachStore(t *testing.T, test func(t *testing.T, restart func() *Guard)) {
	for _, kind := range []string{"memory", "disk"} {
		t.Run(kind, func(t *testing.T) {
			dir := t.TempDir()
			t.Cleanup(osutil.DisableSync(dir))
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(time.Date(2026, time.June, 1, 0, 0, 0, 0, time.UTC)))
				var store Store = &MemoryStore{}
				test(t, func() *Guard {
					if old, ok := store.(*DiskStore); ok {
						require.NoError(t, old.Close())
					}
					if kind == "disk" {
						store = openDisk(t, dir)
					}
					g, err := New(store, Config{Resource: func(r *http.Request) (string, error) { return r.URL.Path, nil }})
					require.NoError(t, err)
					return g
				})
			})
		})
	}
}

func requirePruned(t *testing.T, g *Guard, want int64) {
	t.Helper()
	deleted, err := g.PruneFences(t.Context(), "", time.Hour)
	require.NoError(t, err)
	require.Equal(t, want, deleted)
}

func TestPruneFences_KeepsLeaderThatWrites(t *testing.T) {
	forEachStore(t, func(t *testing.T, restart func() *Guard) {
		g := restart()
		leader := token.Write{Resource: "leader", Token: token.At(time.Now())}
		require.NoError(t, g.Accept(t.Context(), leader))
		time.Sleep(2 * time.Hour)
		requirePruned(t, g, 1) // the leader's token now equals the floor

		for range 3 {
			require.NoError(t, g.Accept(t.Context(), token.Write{Resource: "order", Token: token.At(time.Now())}))
			time.Sleep(40 * time.Minute)
			require.NoError(t, g.Accept(t.Context(), leader))
			time.Sleep(40 * time.Minute)
			g = restart()
			requirePruned(t, g, 1)
		}
	})
}

func TestPruneFences_PrefixIsLiteral(t *testing.T) {
	forEachStore(t, func(t *testing.T, restart func() *Guard) {
		g := restart()
		kept := []string{"/é", "/É/1", "/e/1", "/a/é/1"}
		for _, resource := range kept {
			require.NoError(t, g.Accept(t.Context(), token.Write{Resource: resource, Token: 5}))
		}
		require.NoError(t, g.Accept(t.Context(), token.Write{Resource: "/é/1", Token: 34}))
		time.Sleep(2 * time.Hour)
		_, err := g.PruneFences(t.Context(), "/\xc3", time.Hour)
		require.ErrorIs(t, err, token.ErrInvalid)
		deleted, err := g.PruneFences(t.Context(), "/é/", time.Hour)
		require.NoError(t, err)
		require.EqualValues(t, 1, deleted)
		for _, resource := range kept {
			requireFence(t, g.store, resource, 5)
		}
		requireFence(t, g.store, "/é/1", 34)
	})
}

func TestPruneFences_ClientLearnsOfFloor(t *testing.T) {
	forEachStore(t, func(t *testing.T, restart func() *Guard) {
		g := restart()
		require.NoError(t, g.Accept(t.Context(), token.Write{Resource: "/a", Token: 34}))
		time.Sleep(2 * time.Hour)
		requirePruned(t, g, 1)
		sharedRead := httptest.NewRequest(http.MethodGet, "/a", nil)
		sharedRead.Header.Set(SharedHeader, "true")
		for _, r := range []*http.Request{sharedRead, httptest.NewRequest(http.MethodPost, "/a", nil)} {
			r.Header.Set(TokenHeader, "33")
			w := httptest.NewRecorder()
			g.Wrap(http.NotFoundHandler()).ServeHTTP(w, r)
			var stale *token.StaleError
			require.ErrorAs(t, Error(w.Result()), &stale)
			require.Equal(t, &token.StaleError{Resource: "/a", Given: 33, Highest: 34, Pruned: true}, stale)
		}
	})
}

func TestPruneFences_SeveralBatches(t *testing.T) {
	forEachStore(t, func(t *testing.T, restart func() *Guard) {
		g := restart()
		const count = 2*pruneBatchSize + 1
		for i := range token.Token(count) {
			name := fmt.Sprintf("%s\nresource \ncrc32 ", i) // resembles the lines of a file
			require.NoError(t, g.Accept(t.Context(), token.Write{Resource: name, Token: i + 1}))
		}
		time.Sleep(2 * time.Hour)
		_, err := g.PruneFences(t.Context(), "", 0)
		require.ErrorIs(t, err, token.ErrInvalid)
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = g.PruneFences(canceled, "", time.Hour)
		require.ErrorIs(t, err, context.Canceled)

		requirePruned(t, g, count)
		requirePruned(t, g, 0)
		requireFence(t, g.store, "new", count)
	})
}

func TestDiskStore_PruneNeedsDurableFloor(t *testing.T) {
	s := openDisk(t, t.TempDir())
	require.NoError(t, s.Save(t.Context(), "a", 33))
	errSync := errors.New("injected failure to sync the directory")
	s.writeFile = func(path string, data []byte, perm fs.FileMode) error {
		require.NoError(t, osutil.WriteFile(path, data, perm))
		return errSync
	}
	for range 2 { // the retry must not trust the file of the first attempt
		_, err := s.Prune(t.Context(), "", future)
		require.ErrorIs(t, err, errSync)
		require.FileExists(t, s.path("a"))
	}
	require.NoError(t, s.Close())
	_, err := s.Prune(t.Context(), "", future)
	require.ErrorIs(t, err, fs.ErrClosed)
}

func TestDiskStore_PruneKeepsFenceRaisedMeanwhile(t *testing.T) {
	s := openDisk(t, t.TempDir())
	require.NoError(t, s.Save(t.Context(), "a", 33))
	s.writeFile = func(path string, data []byte, perm fs.FileMode) error {
		s.writeFile = osutil.WriteFile
		require.NoError(t, s.Save(t.Context(), "a", 34))
		return osutil.WriteFile(path, data, perm)
	}
	_, err := s.Prune(t.Context(), "", future)
	require.NoError(t, err)
	requireFence(t, s, "a", 34)
}

func TestDiskStore_PruneKeepsDamagedFile(t *testing.T) {
	s := openDisk(t, t.TempDir())
	require.NoError(t, s.Save(t.Context(), "a", 33))
	require.NoError(t, os.WriteFile(s.path("b"), nil, osutil.PrivateFileMode))
	deleted, err := s.Prune(t.Context(), "", future)
	require.ErrorIs(t, err, ErrCorrupt)
	require.EqualValues(t, 1, deleted)
	require.FileExists(t, s.path("b"))

	require.NoError(t, os.WriteFile(s.path(floorResource), nil, osutil.PrivateFileMode))
	_, _, err = s.Load(t.Context(), "a")
	require.ErrorIs(t, err, ErrCorrupt, "a damaged floor must not count as zero")
}
