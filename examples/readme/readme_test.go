package main

import (
	"context"
	"database/sql"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestReadme_ContainsSnippets(t *testing.T) {
	var unindented string
	for _, file := range []string{"example_test.go", "uses_test.go"} {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		unindented += strings.ReplaceAll(string(source), "\n\t", "\n")
	}
	for file, count := range map[string]int{"README.md": 6, "docs/start/concepts.md": 1} {
		page, err := os.ReadFile("../../" + file)
		require.NoError(t, err)
		snippets := regexp.MustCompile("(?s)```go(\n.*?)```").FindAllStringSubmatch(string(page), -1)
		require.Len(t, snippets, count, file)
		for _, snippet := range snippets {
			require.Contains(t, unindented, snippet[1], file)
		}
	}
}

// albums is the program of Concepts. The name of an album's file lists its photos, so the tests
// need no storage for files.
type albums struct {
	t     *testing.T
	db    *sql.DB
	c     *coordinator.Coordinator
	guard fencer
}

// withAlbums calls test with a new database and a new cluster.
func withAlbums(t *testing.T, test func(albums)) {
	db, _, schema := openDatabase(t)
	_, err := db.Exec("CREATE SCHEMA " + schema + `;
		CREATE TABLE album (owner text PRIMARY KEY, file text);
		INSERT INTO album VALUES ('tom', 'beach'), ('ann', 'city')`)
	require.NoError(t, err)
	t.Setenv("TMPDIR", t.TempDir())
	readmeSetup(t.Context(), db, func(c *coordinator.Coordinator, guard fencer) { test(albums{t, db, c, guard}) })
}

// readAlbums returns the name of a file with the photos of all owners.
func readAlbums(ctx context.Context, db *sql.DB, owners ...string) (file string, err error) {
	const query = `SELECT string_agg(DISTINCT photo, ' ') FROM album, unnest(string_to_array(file, ' ')) AS photo WHERE owner = ANY ($1)`
	err = db.QueryRowContext(ctx, query, owners).Scan(&file)
	return file, err
}

// merge runs the example, and calls meanwhile between its read and its write.
func (a albums) merge(c locker, meanwhile func()) error {
	return readmeMerge(a.t.Context(), c, a.guard, a.db, func(ctx context.Context, db *sql.DB, owners ...string) (string, error) {
		defer meanwhile()
		return readAlbums(ctx, db, owners...)
	})
}

const newPhoto = "wedding"

var tomsKeys = []string{"album/tom"}

// addPhoto adds newPhoto to Tom's album, under a lease on his key.
func (a albums) addPhoto(ctx context.Context, leases *coordinator.LeaseSet) error {
	return a.guard.Do(ctx, leases, func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE album SET file = file || ' ' || $1 WHERE owner = 'tom'`, newPhoto)
		return err
	})
}

func (a albums) photos(owner string) []string {
	file, err := readAlbums(a.t.Context(), a.db, owner)
	require.NoError(a.t, err)
	return strings.Fields(file)
}

// noLock is a locker that excludes nobody. A guard needs tokens, so all callers get the same set.
type noLock struct{ leases *coordinator.LeaseSet }

func (l noLock) DoAll(ctx context.Context, _ []string, fn setFunc, _ ...coordinator.AcquireOption) error {
	return fn(ctx, l.leases)
}

// noGuard is a fencer that checks no token.
type noGuard struct{ db *sql.DB }

func (noGuard) Accept(context.Context, token.Lease) error { return nil }

func (g noGuard) Do(ctx context.Context, _ token.Lease, fn txFunc) error {
	tx, err := g.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := fn(ctx, tx); err != nil {
		return err
	}
	return tx.Commit()
}

// noAccept is a fencer that raises a fence only when it writes.
type noAccept struct{ fencer }

func (noAccept) Accept(context.Context, token.Lease) error { return nil }

// pausedHolder is a locker whose caller does not notice the end of its leases, like a process that
// pauses just before it sends a write.
type pausedHolder struct {
	c      *coordinator.Coordinator
	leases *coordinator.LeaseSet
}

func (h *pausedHolder) DoAll(ctx context.Context, keys []string, fn setFunc, opts ...coordinator.AcquireOption) error {
	return h.c.DoAll(ctx, keys, func(ctx context.Context, leases *coordinator.LeaseSet) error {
		h.leases = leases
		return fn(context.WithoutCancel(ctx), leases)
	}, opts...)
}

func TestReadme_WritesReport(t *testing.T) {
	withAlbums(t, func(a albums) {
		_, err := a.db.Exec(`CREATE TABLE report AS SELECT 42 AS id, '' AS body`)
		require.NoError(t, err)
		require.NoError(t, readmeReport(t.Context(), a.c, a.guard, func(context.Context) string { return "done" }))
		var body string
		require.NoError(t, a.db.QueryRow(`SELECT body FROM report`).Scan(&body))
		require.Equal(t, "done", body)
	})
}

func TestReadme_MergesAlbums(t *testing.T) {
	withAlbums(t, func(a albums) {
		require.NoError(t, a.merge(a.c, func() {}))
		// The tokens of a new cluster must pass the fences.
		readmeSetup(t.Context(), a.db, func(c *coordinator.Coordinator, _ fencer) { require.NoError(t, a.merge(c, func() {})) })
		require.ElementsMatch(t, []string{"beach", "city"}, a.photos("tom"))
		require.ElementsMatch(t, []string{"beach", "city"}, a.photos("ann"))
	})
}

// In each history, Tom adds a photo during a merge. The photo must be lost if the named part of the
// example is omitted, and only then. A photo whose write has failed does not count as lost.
func TestReadme_NeedsLockAndGuard(t *testing.T) {
	for part, history := range map[string]func(a albums, omitPart bool) (addErr error){
		"lock":   addDuringMerge,
		"guard":  addAfterMergeLostLeases,
		"Accept": addUnderEarlierLease,
	} {
		for prefix, omitPart := range map[string]bool{"with ": false, "without ": true} {
			t.Run(prefix+part, func(t *testing.T) {
				withAlbums(t, func(a albums) {
					addErr := history(a, omitPart)
					photos := a.photos("tom")
					t.Logf("adding the photo returned %v, and the album has %v", addErr, photos)
					lost := addErr == nil && !slices.Contains(photos, newPhoto)
					require.Equal(t, omitPart, lost, "the photo is lost")
				})
			})
		}
	}
}

// addDuringMerge has no fault. The lock makes Tom wait for the merge.
func addDuringMerge(a albums, omitLock bool) (addErr error) {
	ctx := a.t.Context()
	var c locker = a.c
	if omitLock {
		leases, err := a.c.AcquireAll(ctx, []string{"album/tom", "album/ann"})
		require.NoError(a.t, err)
		defer leases.Release(ctx)
		c = noLock{leases}
	}
	added := make(chan error, 1)
	require.NoError(a.t, a.merge(c, func() {
		go func() { added <- c.DoAll(ctx, tomsKeys, a.addPhoto) }()
		testutil.Poll(a.t, "Tom to finish or wait", func() bool {
			info, err := a.c.Inspect(ctx, tomsKeys[0])
			require.NoError(a.t, err)
			return len(added) > 0 || len(info.Waiters) > 0
		})
	}))
	return <-added
}

// addAfterMergeLostLeases lets Tom get his key while the merge is paused. The guard rejects the
// merge's write.
func addAfterMergeLostLeases(a albums, omitGuard bool) (addErr error) {
	ctx := a.t.Context()
	wantErr := token.ErrStale
	if omitGuard {
		a.guard = noGuard{a.db}
		wantErr = nil
	}
	holder := &pausedHolder{c: a.c}
	err := a.merge(holder, func() {
		require.NoError(a.t, holder.leases.Release(ctx))
		addErr = a.c.DoAll(ctx, tomsKeys, a.addPhoto)
	})
	require.ErrorIs(a.t, err, wantErr)
	require.NoError(a.t, addErr)
	return addErr
}

// addUnderEarlierLease delays Tom's write until his lease has ended, and the merge has read his
// album. Accept has raised the fence by then, so the guard rejects Tom's write.
func addUnderEarlierLease(a albums, omitAccept bool) (addErr error) {
	ctx := a.t.Context()
	wantErr := token.ErrStale
	if omitAccept {
		a.guard = noAccept{a.guard}
		wantErr = nil
	}
	ended, err := a.c.AcquireAll(ctx, tomsKeys)
	require.NoError(a.t, err)
	require.NoError(a.t, ended.Release(ctx))
	require.NoError(a.t, a.merge(a.c, func() { addErr = a.addPhoto(ctx, ended) }))
	require.ErrorIs(a.t, addErr, wantErr)
	return addErr
}
