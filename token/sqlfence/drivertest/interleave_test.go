package drivertest

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// The tests in this file act between two statements of one call.

// before returns f with another pool and guard, which call hook before each statement that begins
// with prefix. The hook's argument runs a statement on the same connection.
func (f fixture) before(t *testing.T, fc *faultyConnector, prefix string, hook func(exec func(string))) fixture {
	fc.before = func(conn driver.Conn, statement string) {
		if !strings.HasPrefix(statement, prefix) {
			return
		}
		hook(func(statement string) {
			_, err := conn.(driver.ExecerContext).ExecContext(t.Context(), statement, nil)
			assert.NoError(t, err, statement)
		})
	}
	f.db = pool(t, sql.OpenDB(fc))
	f.guard = newGuard(t, f.target, f.db, sqlfence.Config{MaxAttempts: 3})
	return f
}

// onEachServer runs test on PostgreSQL and MySQL, at repeatable read.
func onEachServer(t *testing.T, test func(t *testing.T, f fixture, fc *faultyConnector)) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL} {
		t.Run(dialect.String(), func(t *testing.T) {
			f, fc := openFaulty(t, target{dialect: dialect, level: sql.LevelRepeatableRead})
			test(t, f, fc)
		})
	}
}

// Until it is rejected, the old holder commits after each snapshot of its successor.
func TestDo_StopsHolderThatAlwaysConflicts(t *testing.T) {
	onEachServer(t, func(t *testing.T, f fixture, fc *faultyConnector) {
		var old error
		successor := f.before(t, fc, "INSERT INTO palisade_fence", func(exec func(string)) {
			exec(`SELECT count(*) FROM parent`)
			_, old = f.guard.DoWithReceipt(t.Context(), document(5), nothing)
		})
		_, err := successor.guard.DoWithReceipt(t.Context(), document(6), nothing)
		require.NoError(t, err)
		require.ErrorIs(t, old, token.ErrStale)
	})
}

// The guard's first statements must not take the snapshot, or each wait for the fence would end in
// a conflict.
func TestMySQL_DoTakesSnapshotAfterLockingFence(t *testing.T) {
	f, fc := openFaulty(t, target{dialect: sqlfence.MySQL, level: sql.LevelRepeatableRead})
	var attempts int
	waiter := f.before(t, fc, "INSERT INTO palisade_fence", func(func(string)) {
		attempts++
		f.accept(t, "document", 5)
	})
	_, err := waiter.guard.DoWithReceipt(t.Context(), document(5), nothing)
	require.NoError(t, err)
	require.Equal(t, 1, attempts)
}

func TestDoConcurrent_SuccessorWaitsForCommit(t *testing.T) {
	onEachServer(t, func(t *testing.T, f fixture, fc *faultyConnector) {
		var written bool
		var successor error
		old := f.before(t, fc, "COMMIT", func(func(string)) {
			if written {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				successor = f.guard.Accept(ctx, document(6))
			}
		})
		require.NoError(t, old.during(t, document(5), func() { written = true }))
		require.ErrorIs(t, successor, context.DeadlineExceeded)
	})
}

// Two workers find no registration. The slower one must not replace that of the faster one, whose
// transaction is open by then.
func TestDoConcurrent_WorkersRegisterOnce(t *testing.T) {
	f, fc := openFaulty(t, postgresAt(sql.LevelRepeatableRead))
	paused := make(chan struct{})
	resume := make(chan struct{})
	pause := sync.OnceFunc(func() {
		close(paused)
		<-resume
	})
	slower := f.before(t, fc, "BEGIN", func(func(string)) { pause() })
	done := make(chan error, 1)
	go func() {
		_, err := slower.guard.DoConcurrentWithReceipt(t.Context(), document(5), nothing)
		done <- err
	}()
	<-paused
	require.NoError(t, f.during(t, document(5), func() {
		close(resume)
		require.NoError(t, <-done)
	}))
}

func TestDo_TakesNoPredicateLock(t *testing.T) {
	f, fc := openFaulty(t, postgresAt(sql.LevelSerializable))
	f = f.before(t, fc, "COMMIT", func(exec func(string)) {
		exec(`DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'SIReadLock'
			AND relation::regclass::text NOT LIKE 'palisade_floor%'); END $$`)
	})
	_, err := f.guard.DoWithReceipt(t.Context(), token.WithIdempotencyKey(document(5), "export"), nothing)
	require.NoError(t, err)
}

func TestGuard_OwnTransactionsHaveIdleTimeout(t *testing.T) {
	f, fc := openFaulty(t, postgresAt(sql.LevelReadCommitted))
	f = f.before(t, fc, "COMMIT", func(exec func(string)) {
		exec(`DO $$ BEGIN ASSERT current_setting('idle_in_transaction_session_timeout') = '30s'; END $$`)
	})
	for range 2 { // registers the lease, and then records its use
		require.NoError(t, f.during(t, document(5), func() {}))
		f.backdateFences(t)
	}
	require.Equal(t, 1, f.prune(t))
	_, err := f.guard.PruneReceipts(t.Context(), "", pruneAge)
	require.NoError(t, err)
}

func TestPruneFences_KeepsFenceUsedMeanwhile(t *testing.T) {
	onEachServer(t, func(t *testing.T, f fixture, fc *faultyConnector) {
		f.accept(t, "document", 5)
		pruner := f.before(t, fc, "BEGIN", func(func(string)) {
			assert.NoError(t, f.guard.Accept(t.Context(), document(5)))
		})
		require.Zero(t, pruner.pruneAll(t))
	})
}

// If Highest read the floor in an earlier statement than the fence, it would find neither.
func TestHighest_FenceIsPrunedMeanwhile(t *testing.T) {
	f, fc := openFaulty(t, postgresAt(sql.LevelReadCommitted))
	f.accept(t, "document", 5)
	f.backdateFences(t)
	var deleted int64
	reader := f.before(t, fc, "SELECT max(token)", func(func(string)) {
		var err error
		deleted, err = f.guard.PruneFences(t.Context(), "", pruneAge)
		assert.NoError(t, err)
	})
	highest, err := reader.guard.Highest(t.Context(), "document")
	require.NoError(t, err)
	require.EqualValues(t, 1, deleted)
	require.EqualValues(t, 5, highest)
}

func TestMigrate_NewerProgramMigratesMeanwhile(t *testing.T) {
	f, fc := openFaulty(t, postgresAt(sql.LevelReadCommitted))
	f.exec(t, `DELETE FROM palisade_schema`)
	older := f.before(t, fc, "BEGIN", func(exec func(string)) { exec(`INSERT INTO palisade_schema VALUES (1000)`) })
	require.ErrorIs(t, sqlfence.Migrate(t.Context(), older.db, f.dialect), sqlfence.ErrSchema)
}
