package gooselock_test

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"
	"github.com/pressly/goose/v3/lock"
	"github.com/pressly/goose/v3/lock/locktesting"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/contrib/gooselock"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

func newLocker(n *locktest.Node) *gooselock.Locker {
	return gooselock.New(n.Coordinator(), "migrations", coordinator.WithTTL(time.Minute))
}

func openDB(t *testing.T) *sql.DB {
	db, err := sql.Open("sqlite", filepath.Join(t.TempDir(), "db")+"?_pragma=busy_timeout(30000)&_txlock=immediate")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func newProvider(t *testing.T, db *sql.DB, l lock.Locker, opts ...goose.ProviderOption) *goose.Provider {
	p, err := goose.NewProvider(goose.DialectSQLite3, db, migrations, append(opts, goose.WithLocker(l))...)
	require.NoError(t, err)
	return p
}

func cancelOnLoss(t *testing.T, parent context.Context) context.Context {
	ctx, cancel := gooselock.CancelOnLoss(parent)
	t.Cleanup(cancel)
	return ctx
}

// suiteLocker adapts a Locker to goose's test suite, which creates its own contexts.
type suiteLocker struct {
	*gooselock.Locker
	t *testing.T
}

func (l suiteLocker) Lock(ctx context.Context, db *sql.DB) error {
	return l.Locker.Lock(cancelOnLoss(l.t, ctx), db)
}

func TestLocker_PassesGooseSuite(t *testing.T) {
	cluster, db := locktest.New(t, 3), openDB(t)
	created := 0
	next := func(*testing.T) lock.Locker {
		created++
		return suiteLocker{newLocker(cluster.Node(created%3 + 1)), t}
	}
	locktesting.TestProviderLocking(t, func(t *testing.T) *goose.Provider { return newProvider(t, db, next(t)) })
	locktesting.TestConcurrentLocking(t, db, next, time.Second)

	// The suite unlocks with an expired context.
	info, err := cluster.Node(1).Coordinator().Inspect(t.Context(), "migrations")
	require.NoError(t, err)
	require.Nil(t, info.Holder)
}

func TestLocker_ReportsLossDuringMigration(t *testing.T) {
	ctx, node := cancelOnLoss(t, t.Context()), locktest.New(t, 1).Node(1)
	l := newLocker(node)
	lose := goose.NewGoMigration(3, &goose.GoFunc{RunTx: func(ctx context.Context, _ *sql.Tx) error {
		require.True(t, l.Lease().Held())
		node.Clock().Advance(time.Hour)
		<-ctx.Done()
		require.ErrorIs(t, context.Cause(ctx), coordinator.ErrLeaseLost)
		return nil
	}}, nil)
	p := newProvider(t, openDB(t), l, goose.WithGoMigrations(lose))

	// A normal release does not cancel ctx.
	_, err := p.UpTo(ctx, 2)
	require.NoError(t, err)
	_, err = p.Up(ctx)
	require.ErrorIs(t, err, coordinator.ErrLeaseLost)
	version, err := p.GetDBVersion(cancelOnLoss(t, t.Context()))
	require.NoError(t, err)
	require.EqualValues(t, 2, version)
}

// lateCommitStore calls afterList when goose has read the applied versions.
type lateCommitStore struct {
	database.Store
	afterList func()
}

func (s lateCommitStore) ListMigrations(ctx context.Context, db database.DBTxConn) ([]*database.ListMigrationsResult, error) {
	defer s.afterList()
	return s.Store.ListMigrations(ctx, db)
}

func TestGuide_IndexRollsBackRepeatedMigration(t *testing.T) {
	guide, err := os.ReadFile("../../../docs/guides/integrations.md")
	require.NoError(t, err)
	require.Contains(t, string(guide), "```sql\n"+uniqueVersions+"```")

	ctx, db := cancelOnLoss(t, t.Context()), openDB(t)
	_, err = db.ExecContext(ctx, "CREATE TABLE item (price INTEGER); INSERT INTO item VALUES (7)")
	require.NoError(t, err)
	files := fstest.MapFS{
		"1_unique_versions.sql": {Data: []byte(uniqueVersions)},
		"2_cents.sql":           {Data: []byte("-- +goose Up\nUPDATE item SET price = price * 100;")},
	}
	crashed, err := goose.NewProvider(goose.DialectSQLite3, db, files)
	require.NoError(t, err)
	_, err = crashed.UpTo(ctx, 1)
	require.NoError(t, err)

	// The crashed process's commit ends after the next holder has read the versions.
	l := newLocker(locktest.New(t, 1).Node(1))
	store, err := database.NewStore(goose.DialectSQLite3, goose.DefaultTablename)
	require.NoError(t, err)
	commitLate := func() {
		if l.Lease() != nil {
			_, err := crashed.Up(ctx)
			require.NoError(t, err)
		}
	}
	next, err := goose.NewProvider(goose.DialectCustom, db, files, goose.WithLocker(l), goose.WithStore(lateCommitStore{store, commitLate}))
	require.NoError(t, err)
	_, upErr := next.Up(ctx)
	var price int
	require.NoError(t, db.QueryRowContext(ctx, "SELECT price FROM item").Scan(&price))
	require.Equal(t, 700, price)
	require.ErrorContains(t, upErr, "UNIQUE constraint failed")

	results, err := next.Up(ctx)
	require.NoError(t, err)
	require.Empty(t, results)

	// After Down, the migrations can be applied again.
	_, err = crashed.DownTo(ctx, 0)
	require.NoError(t, err)
	results, err = crashed.Up(ctx)
	require.NoError(t, err)
	require.Len(t, results, len(files))
}

func TestLocker_RefusesContextThatLossWouldNotCancel(t *testing.T) {
	withTimeout := func(parent context.Context) context.Context {
		ctx, cancel := context.WithTimeout(parent, time.Minute)
		t.Cleanup(cancel)
		return ctx
	}
	p := newProvider(t, openDB(t), newLocker(locktest.New(t, 1).Node(1)))
	detached := context.WithoutCancel(cancelOnLoss(t, t.Context()))
	for name, ctx := range map[string]context.Context{
		"plain":                     t.Context(),
		"WithoutCancel":             detached,
		"WithoutCancel and timeout": withTimeout(detached),
	} {
		_, err := p.Up(ctx)
		require.ErrorIs(t, err, coordinator.ErrInvalid, name)
		require.ErrorContains(t, err, "CancelOnLoss", name)
	}
	results, err := p.Up(withTimeout(cancelOnLoss(t, detached)))
	require.NoError(t, err)
	require.Len(t, results, len(migrations))
}

func TestLocker_LostLeaseBlocksLockUntilUnlock(t *testing.T) {
	ctx, node := cancelOnLoss(t, t.Context()), locktest.New(t, 1).Node(1)
	l := newLocker(node)
	require.ErrorIs(t, l.Unlock(ctx, nil), coordinator.ErrInvalid)
	require.NoError(t, l.Lock(ctx, nil))
	node.Clock().Advance(time.Hour)

	ctx = cancelOnLoss(t, t.Context()) // the loss cancels the first
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, l.Lock(short, nil), context.DeadlineExceeded)
	require.ErrorIs(t, l.Unlock(ctx, nil), coordinator.ErrLeaseLost)
	require.NoError(t, l.Lock(ctx, nil))
	require.NoError(t, l.Unlock(ctx, nil))
}

func TestNew_CopiesKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reused testutil.ReusedStrings
		l := gooselock.New(locktest.New(t, 1).Node(1).Coordinator(), reused.New("migrations"))
		reused.Overwrite()
		require.NoError(t, l.Lock(cancelOnLoss(t, t.Context()), nil))
		require.Equal(t, "migrations", l.Lease().Key())
		require.NoError(t, l.Unlock(t.Context(), nil))
	})
}

func TestFormat_PrintsNoSharedState(t *testing.T) {
	require.Equal(t, `gooselock.Locker for ""`, fmt.Sprintf("%#v", new(gooselock.Locker)))
}
