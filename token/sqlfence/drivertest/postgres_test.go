package drivertest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

var errLeaseLost = errors.New("lease lost")

// onEachLevel runs test on PostgreSQL at each isolation level.
func onEachLevel(t *testing.T, test func(t *testing.T, f fixture)) {
	for _, level := range levels {
		t.Run(level.String(), func(t *testing.T) { test(t, newFixture(t, postgresAt(level), sqlfence.Config{})) })
	}
}

type outcome struct {
	receipt token.Receipt
	err     error
}

// goDo makes a guarded write in a goroutine.
func (f fixture) goDo(
	ctx context.Context, n token.Token, fn func(context.Context, *sql.Tx) ([]byte, error),
) chan outcome {
	done := make(chan outcome, 1)
	go func() {
		receipt, err := f.guard.DoWithReceipt(ctx, token.Write{Resource: "document", Token: n}, fn)
		done <- outcome{receipt, err}
	}()
	return done
}

// waitBlocked waits until the given number of this test's sessions are blocked on
// locks.
func (f fixture) waitBlocked(t *testing.T, sessions int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for {
		var waiting int64
		// pg_sleep sets the polling interval.
		require.NoError(t, f.db.QueryRowContext(ctx, `SELECT count(*) FROM pg_stat_activity, pg_sleep(0.005)
			WHERE wait_event_type = 'Lock' AND cardinality(pg_blocking_pids(pid)) > 0
			AND pid IN (SELECT pid FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
				WHERE c.relnamespace = current_schema()::regnamespace)`).Scan(&waiting))
		if waiting == sessions {
			return
		}
	}
}

// blockingWrite returns a write function that increments the counter, signals
// holding, and returns err once release is closed.
func (f fixture) blockingWrite(writer token.Token, err error) (
	fn func(context.Context, *sql.Tx) ([]byte, error), holding, release chan struct{},
) {
	holding, release = make(chan struct{}, 1), make(chan struct{})
	return func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		value, failed := f.increment(int64(writer))(ctx, tx)
		if failed != nil {
			return nil, failed
		}
		holding <- struct{}{}
		<-release
		return value, err
	}, holding, release
}

// A writer that waited for the fence must be checked against its new value.
func TestDo_ChecksFenceAfterWaiting(t *testing.T) {
	onEachLevel(t, func(t *testing.T, f fixture) {
		race := func(earlier, later token.Token, end error) outcome {
			fn, holding, release := f.blockingWrite(later, end)
			second := f.goDo(context.Background(), later, fn)
			<-holding
			first := f.goDo(context.Background(), earlier, f.increment(int64(earlier)))
			f.waitBlocked(t, 1)
			close(release)
			require.ErrorIs(t, (<-second).err, end)
			return <-first
		}
		require.NoError(t, race(5, 6, errInjected).err, "the newer write was rolled back")
		require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t))
		got := race(7, 8, nil)
		require.Equal(t, &token.StaleError{Resource: "document", Given: 7, Highest: 8}, got.err)
		require.Equal(t, dbState{fence: 8, writes: 2}, f.dbState(t))
		require.NoError(t, race(8, 8, nil).err)
		require.Equal(t, dbState{fence: 8, writes: 4}, f.dbState(t))
	})
}

// At repeatable read and serializable, the second writer takes its snapshot
// before it waits for the first. It must still see the first write.
func TestDo_SeesPreviousWriteAfterWaiting(t *testing.T) {
	onEachLevel(t, func(t *testing.T, f fixture) {
		// Make sure that the first write does not change the fence's value.
		require.NoError(t, f.guard.Accept(context.Background(), token.Write{Resource: "document", Token: 5}))
		fn, holding, release := f.blockingWrite(5, nil)
		before := f.goDo(context.Background(), 5, fn)
		<-holding
		var seen int64
		after := f.goDo(context.Background(), 5, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			return nil, tx.QueryRowContext(ctx, `SELECT writes FROM document`).Scan(&seen)
		})
		f.waitBlocked(t, 1)
		close(release)
		require.NoError(t, (<-before).err)
		require.NoError(t, (<-after).err)
		require.EqualValues(t, 1, seen)
	})
}

func TestFenceColumn_RecheckedAfterWaiting(t *testing.T) {
	onEachLevel(t, func(t *testing.T, f fixture) {
		ctx := context.Background()
		update := func(fence int64) func(*sql.Tx) error {
			return func(tx *sql.Tx) error {
				return sqlfence.RequireRowsAffected(tx.ExecContext(ctx, fencedUpdate, "document", fence))
			}
		}
		race := func(earlier, later int64, end error) error {
			first := make(chan error, 1)
			err := f.inTransaction(ctx, func(tx *sql.Tx) error {
				require.NoError(t, update(later)(tx))
				go func() { first <- f.inTransaction(ctx, update(earlier)) }()
				f.waitBlocked(t, 1)
				return end
			})
			require.ErrorIs(t, err, end)
			return <-first
		}
		require.NoError(t, race(5, 6, errInjected), "the newer write was rolled back")
		err := race(7, 8, nil)
		if f.level == sql.LevelReadCommitted {
			require.ErrorIs(t, err, sqlfence.ErrNotWritten)
		} else {
			require.True(t, isSerializationFailure(err), "%v", err)
			require.NotErrorIs(t, err, sqlfence.ErrNotWritten)
			require.ErrorIs(t, f.inTransaction(ctx, update(7)), sqlfence.ErrNotWritten)
		}
		require.EqualValues(t, 8, f.queryInt(t, `SELECT writer FROM document`))
		require.EqualValues(t, 2, f.queryInt(t, `SELECT writes FROM document`))
	})
}

// lockRow locks the application's row from an unguarded session.
func (f fixture) lockRow(t *testing.T) (unlock func()) {
	t.Helper()
	tx, err := f.db.BeginTx(context.Background(), nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback() })
	_, err = tx.ExecContext(context.Background(), `SELECT 1 FROM document FOR UPDATE`)
	require.NoError(t, err)
	return func() { require.NoError(t, tx.Rollback()) }
}

func TestDo_LeaseLossCancelsBlockedWrite(t *testing.T) {
	onEachLevel(t, func(t *testing.T, f fixture) {
		unlock := f.lockRow(t)
		ctx, lose := context.WithCancelCause(context.Background())
		blocked := f.goDo(ctx, 5, f.increment(5))
		f.waitBlocked(t, 1)
		lose(errLeaseLost)
		got := <-blocked
		require.ErrorIs(t, got.err, context.Canceled)
		require.ErrorIs(t, got.err, errLeaseLost)
		require.NotErrorIs(t, got.err, token.ErrUnknownOutcome)

		// The row is still locked, but the fence is free for the next holder.
		require.NoError(t, f.guard.Accept(context.Background(), token.Write{Resource: "document", Token: 6}))
		unlock()
		require.NoError(t, (<-f.goDo(context.Background(), 6, f.increment(6))).err)
		require.Equal(t, dbState{fence: 6, writes: 1}, f.dbState(t))
		require.EqualValues(t, 6, f.queryInt(t, `SELECT writer FROM document`))
	})
}

// If the old holder's write is not canceled, the new holder waits behind it.
func TestDo_UncanceledWriteKeepsOrder(t *testing.T) {
	onEachLevel(t, func(t *testing.T, f fixture) {
		unlock := f.lockRow(t)
		earlier := f.goDo(context.Background(), 5, f.increment(5))
		f.waitBlocked(t, 1)
		later := f.goDo(context.Background(), 6, f.increment(6))
		f.waitBlocked(t, 2)
		unlock()
		require.Equal(t, outcome{receipt: token.Receipt{Token: 5, Value: []byte("1")}}, <-earlier)
		require.Equal(t, outcome{receipt: token.Receipt{Token: 6, Value: []byte("2")}}, <-later)
		require.EqualValues(t, 6, f.queryInt(t, `SELECT writer FROM document`))
	})
}

// Writes to two resources lock application rows in opposite order.
func TestDo_RetriesDeadlock(t *testing.T) {
	onEachLevel(t, func(t *testing.T, f fixture) {
		f.exec(t, `INSERT INTO document VALUES ('other', 0, 0, 0)`)
		const add = `UPDATE document SET writes = writes + 1 WHERE id = $1`
		var attempts atomic.Int64
		locked := map[string]chan struct{}{"document": make(chan struct{}), "other": make(chan struct{})}
		both := func(first, second string) chan error {
			done := make(chan error, 1)
			var once sync.Once
			go func() {
				_, err := f.guard.DoWithReceipt(context.Background(), token.Write{Resource: first, Token: 5},
					func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
						attempts.Add(1)
						if err := sqlfence.RequireRowsAffected(tx.ExecContext(ctx, add, first)); err != nil {
							return nil, err
						}
						once.Do(func() { close(locked[first]) })
						<-locked[second]
						return nil, sqlfence.RequireRowsAffected(tx.ExecContext(ctx, add, second))
					})
				done <- err
			}()
			return done
		}
		one, two := both("document", "other"), both("other", "document")
		require.NoError(t, <-one)
		require.NoError(t, <-two)
		require.Greater(t, attempts.Load(), int64(2), "no deadlock occurred")
		require.EqualValues(t, 4, f.queryInt(t, `SELECT sum(writes) FROM document`))
	})
}

// load runs workers that retry each operation until it succeeds.
type load struct {
	fixture
	workers, operations int

	outage sync.RWMutex // held while the server is down
	done   chan token.Receipt
	failed chan error
}

// run calls disturb at the given interval of completed operations, then checks
// that each operation was applied exactly once.
func (l *load) run(t *testing.T, every int, disturb func()) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	total := l.workers * l.operations
	l.done = make(chan token.Receipt, total)
	l.failed = make(chan error, 1_000_000)
	var wg sync.WaitGroup
	for worker := range l.workers {
		wg.Go(func() {
			for n := range l.operations {
				l.untilDone(ctx, token.IdempotencyKey(fmt.Sprintf("operation %d of %d", n, worker)))
			}
		})
	}
	values := make(map[int]bool)
	replayed, disturbances := 0, 0
	for n := range total {
		select {
		case receipt := <-l.done:
			value, err := strconv.Atoi(string(receipt.Value))
			require.NoError(t, err)
			require.False(t, values[value], "two operations wrote %d", value)
			values[value] = true
			if receipt.Replayed {
				replayed++
			}
		case <-ctx.Done():
			t.Fatal("workers timed out")
		}
		if n%every == every-1 && n < total-1 {
			disturb()
			disturbances++
		}
	}
	wg.Wait()
	require.Equal(t, dbState{fence: 5, receipts: int64(total), writes: int64(total)}, l.dbState(t))
	failures, unknown := len(l.failed), 0
	for range failures {
		if errors.Is(<-l.failed, token.ErrUnknownOutcome) {
			unknown++
		}
	}
	require.NotZero(t, failures, "no operation failed")
	t.Logf("%d operations, %d faults: %d errors, %d unknown outcomes, %d replays",
		total, disturbances, failures, unknown, replayed)
}

func (l *load) untilDone(ctx context.Context, key token.IdempotencyKey) {
	for {
		w := token.Write{Resource: "document", Token: 5, IdempotencyKey: key}
		receipt, err := l.guard.DoWithReceipt(ctx, w, l.increment(5))
		if err == nil {
			l.done <- receipt
			return
		}
		if ctx.Err() != nil {
			return
		}
		l.outage.RLock() // wait until the server is back
		l.failed <- err
		l.outage.RUnlock()
	}
}

func TestPostgres_ExactlyOnceWithKilledSessions(t *testing.T) {
	c := inOwnSchema(t, postgresConfig(t))
	c.RuntimeParams["application_name"] = "sqlfence_test_load"
	tgt := postgresAt(sql.LevelReadCommitted)
	tgt.open = func(*testing.T) func(*testing.T) *sql.DB { return connectTo(c) }
	l := load{fixture: newFixture(t, tgt, sqlfence.Config{}), workers: 6, operations: 50}
	admin := connectTo(postgresConfig(t))(t)
	l.run(t, 3, func() {
		_, err := admin.ExecContext(context.Background(), `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
			WHERE application_name = 'sqlfence_test_load' AND state <> 'idle' ORDER BY random() LIMIT 2`)
		require.NoError(t, err)
	})
}

func TestPostgres_ExactlyOnceWithServerCrashes(t *testing.T) {
	s := newServer(t)
	tgt := postgresAt(sql.LevelReadCommitted)
	tgt.open = func(t *testing.T) func(*testing.T) *sql.DB { return connectTo(s.config(t)) }
	l := load{fixture: newFixture(t, tgt, sqlfence.Config{}), workers: 6, operations: 50}
	l.run(t, 60, func() {
		l.outage.Lock()
		defer l.outage.Unlock()
		s.stop(t)
		s.start(t)
	})
}

func TestPostgres_KilledSessionRollsBack(t *testing.T) {
	f := newFixture(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{})
	fn, holding, release := f.blockingWrite(5, nil)
	var pid int64
	got := f.goDo(context.Background(), 5, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		if err := tx.QueryRowContext(ctx, `SELECT pg_backend_pid()`).Scan(&pid); err != nil {
			return nil, err
		}
		return fn(ctx, tx)
	})
	<-holding
	f.exec(t, `SELECT pg_terminate_backend($1)`, pid)
	close(release)
	err := (<-got).err
	require.Error(t, err)
	require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	require.Equal(t, dbState{}, f.dbState(t))
}
