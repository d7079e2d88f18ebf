package drivertest

import (
	"context"
	"database/sql"
	"errors"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// The tests in this file run on real time, because the server enforces the timeouts.

// settings are parameters of a PostgreSQL connection.
type settings map[string]string

// postgresWith returns a target whose connections have the given settings.
func postgresWith(params settings) target {
	tgt := postgresAt(sql.LevelReadCommitted)
	tgt.open = func(t *testing.T) func(*testing.T) *sql.DB {
		c := inOwnSchema(t, postgresConfig(t))
		maps.Copy(c.RuntimeParams, params)
		return connectTo(c)
	}
	return tgt
}

func skipUnlessTCP(t *testing.T) {
	if strings.HasPrefix(postgresConfig(t).Host, "/") {
		t.Skip("PALISADE_POSTGRES names a Unix socket")
	}
}

// A holder paused in its write function keeps the fence locked until the server
// ends its session.
func TestIdleTimeout_EndsPausedWriter(t *testing.T) {
	for name, accepted := range map[string]token.Token{"existing fence": 4, "new fence": 0} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{IdleTimeout: time.Second})
			next := f
			next.guard = newGuard(t, f.target, f.db, sqlfence.Config{}) // with the default timeout
			if accepted != 0 {
				require.NoError(t, next.guard.Accept(context.Background(), token.Write{Resource: "document", Token: accepted}))
			}
			fn, holding, release := f.blockingWrite(5, nil)
			paused := f.goDo(context.Background(), 5, fn)
			<-holding
			require.NoError(t, (<-next.goDo(context.Background(), 6, f.increment(6))).err)
			close(release)
			got := <-paused
			require.Error(t, got.err)
			require.NotErrorIs(t, got.err, token.ErrUnknownOutcome)
			require.Equal(t, dbState{fence: 6, writes: 1}, f.dbState(t))
		})
	}
}

// Eight transactions of a holder wait for the fence, and none sends a statement after getting it.
func TestIdleTimeout_PausedWaitersDoNotAddUp(t *testing.T) {
	const workers = 8
	f := newFixture(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{})
	first := beginSQL(t, f)
	require.NoError(t, first.fence(t.Context(), "document", 5))

	var paused atomic.Bool
	done := make(chan error, workers)
	ctx, resume := context.WithCancel(t.Context())
	defer resume()
	for range workers {
		tx, err := f.db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, statement(`SET LOCAL palisade.idle_timeout = '4s'`)(ctx, tx))
		go func() {
			w := token.Write{Resource: "document", Token: 5}
			done <- sqlfence.FenceWithDriver(ctx, pausableTx{tx, &paused}, f.dialect, w)
		}()
	}
	f.waitBlocked(t, workers)
	paused.Store(true)
	require.NoError(t, first.rollback())

	successorCtx, cancel := context.WithTimeout(t.Context(), 2*4*time.Second)
	defer cancel()
	require.NoError(t, beginSQL(t, f).fence(successorCtx, "document", 6))
	resume()
	for range workers {
		require.Error(t, <-done)
	}
}

// A pausableTx is a sqlfence.Transaction. Once paused is set, a statement does not return until its
// context ends.
type pausableTx struct {
	tx     *sql.Tx
	paused *atomic.Bool
}

func (p pausableTx) Query(ctx context.Context, query string, args, dest []any, row func()) error {
	err := p.tx.QueryRowContext(ctx, query, args...).Scan(dest...)
	if p.paused.Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	if err == nil {
		row()
	}
	return err
}

func (p pausableTx) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	return 0, p.Query(ctx, statement, args, nil, func() {})
}

func (p pausableTx) Commit(context.Context) error { return p.tx.Commit() }
func (p pausableTx) Rollback(context.Context)     { _ = p.tx.Rollback() }

// A long job and a transaction that waits for it both outlast the idle timeout.
func TestIdleTimeout_SparesLongJobAndItsWaiter(t *testing.T) {
	f := newFixture(t, postgresWith(settings{"palisade.idle_timeout": "2s"}), sqlfence.Config{})
	job := beginSQL(t, f)
	require.NoError(t, job.fence(t.Context(), "document", 5))
	waiter := beginSQL(t, f)
	require.NoError(t, waiter.exec(incrementWrites))
	fenced := make(chan error, 1)
	go func() { fenced <- waiter.fence(t.Context(), "document", 5) }()

	require.NoError(t, job.exec(`SELECT pg_sleep(3)`))
	require.NoError(t, job.commit())
	require.NoError(t, <-fenced)
	require.NoError(t, waiter.commit())
	require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t), "the write before Fence is kept")
}

// The old holder keeps running long transactions, and always has another one waiting.
func TestIdleTimeout_LongWaitLosesOnlyOneTurn(t *testing.T) {
	f := newFixture(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{})
	goFence := func(tx callerTx, n token.Token) chan error {
		done := make(chan error, 1)
		go func() { done <- tx.fence(t.Context(), "document", n) }()
		return done
	}
	holder := beginSQL(t, f)
	require.NoError(t, holder.fence(t.Context(), "document", 5))
	successor := beginSQL(t, f)
	require.NoError(t, successor.exec(`SET LOCAL palisade.idle_timeout = '2s'`))
	successorFenced := goFence(successor, 6)

	for range 2 {
		f.waitBlocked(t, 1)
		next := beginSQL(t, f)
		nextFenced := goFence(next, 5)
		f.waitBlocked(t, 2)
		require.NoError(t, holder.exec(`SELECT pg_sleep(1.1)`))
		require.NoError(t, holder.commit())
		select {
		case err := <-nextFenced:
			require.NoError(t, err)
			holder = next
		case err := <-successorFenced:
			require.NoError(t, err)
			require.NoError(t, successor.commit())
			require.ErrorIs(t, <-nextFenced, token.ErrStale)
			return
		}
	}
	t.Fatal("the successor lost two turns")
}

func TestIdleTimeout_EndsPausedReader(t *testing.T) {
	skipUnlessTCP(t)
	f := newFixture(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{})
	reader := newGuard(t, f.target, f.db, sqlfence.Config{IdleTimeout: time.Second})
	_, err := reader.DoWithReceipt(t.Context(), token.Write{Resource: "document", Token: 5},
		func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			const gigabyte = `SELECT repeat('x', 100000) FROM generate_series(1, 10000)`
			rows, err := tx.QueryContext(ctx, gigabyte)
			require.NoError(t, err)
			defer rows.Close()

			successorCtx, cancel := context.WithTimeout(ctx, sqlfence.DefaultIdleTimeout/2)
			defer cancel()
			require.NoError(t, (<-f.goDo(successorCtx, 6, f.increment(6))).err)
			return nil, rows.Err()
		})
	require.Error(t, err)
	require.Equal(t, dbState{fence: 6, writes: 1}, f.dbState(t))
}

func TestIdleTimeout_Precedence(t *testing.T) {
	skipUnlessTCP(t)
	const (
		idle = "idle_in_transaction_session_timeout"
		own  = "palisade.idle_timeout"
		show = `SELECT concat_ws(' ', current_setting('` + idle + `'), current_setting('tcp_user_timeout'),
			current_setting('lock_timeout'))`
	)
	simple := target{"", sqlfence.PostgreSQL, sql.LevelDefault, openPostgresSimple}
	for name, tc := range map[string]struct {
		target
		timeout time.Duration
		want    string
	}{
		"default":         {postgresWith(nil), 0, "30s 30000 0"},
		"configured":      {postgresWith(nil), time.Minute, "1min 60000 0"},
		"simple protocol": {simple, time.Minute, "1min 60000 0"},
		"shorter setting": {postgresWith(settings{idle: "7s"}), time.Minute, "7s 7000 0"},
		"longer settings": {postgresWith(settings{idle: "1d", "tcp_user_timeout": "1h"}), 0, "30s 30000 0"},
		"breakpoint":      {postgresWith(settings{idle: "7s", own: "1h"}), time.Minute, "1h 3600000 0"},
		"no limit":        {postgresWith(settings{own: "0"}), 0, "0 0 0"},
		"lock timeout":    {postgresWith(settings{"lock_timeout": "9s"}), 0, "30s 30000 9s"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, tc.target, sqlfence.Config{IdleTimeout: tc.timeout})
			f.db.SetMaxOpenConns(1)
			var before, within, after string
			require.NoError(t, f.db.QueryRowContext(t.Context(), show).Scan(&before))
			check := func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
				require.NoError(t, tx.QueryRowContext(ctx, show).Scan(&within))
				require.Equal(t, tc.want, within)
				require.NoError(t, sqlfence.Fence(ctx, tx, f.dialect, token.Write{Resource: "other", Token: 1}))
				require.NoError(t, tx.QueryRowContext(ctx, show).Scan(&within))
				require.Equal(t, tc.want, within, "after Fence with a second lease")
				return nil, nil
			}
			w := token.Write{Resource: "document", Token: 5}
			_, err := f.guard.DoWithReceipt(t.Context(), w, check)
			require.NoError(t, err)
			_, err = f.guard.DoConcurrentWithReceipt(t.Context(), w, check)
			require.NoError(t, err)
			require.NoError(t, f.db.QueryRowContext(t.Context(), show).Scan(&after))
			require.Equal(t, before, after)
		})
	}
}

// Whatever ends a successor's wait, and whichever row it waits for, its error names the runbook.
func TestBlockedSuccessor_ErrorNamesPreviousHolder(t *testing.T) {
	mysqlTimeout := target{"", sqlfence.MySQL, sql.LevelDefault, openMySQL(setVariable("innodb_lock_wait_timeout", "1"))}
	for name, tc := range map[string]struct {
		target
		deadline       time.Duration
		fenceRetryable bool
	}{
		"deadline":          {postgresWith(nil), time.Second, false},
		"lock timeout":      {postgresWith(settings{"lock_timeout": "1s"}), time.Minute, true},
		"statement timeout": {postgresWith(settings{"statement_timeout": "2s"}), time.Minute, false},
		"MySQL":             {mysqlTimeout, time.Minute, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, tc.target, sqlfence.Config{MaxAttempts: 1})
			paused := beginSQL(t, f)
			require.NoError(t, paused.fence(t.Context(), "document", 5))
			require.NoError(t, paused.exec(incrementWrites))
			withDeadline := func() context.Context {
				ctx, cancel := context.WithTimeout(t.Context(), tc.deadline)
				t.Cleanup(cancel)
				return ctx
			}

			atFence := beginSQL(t, f).fence(withDeadline(), "document", 6)
			require.Equal(t, tc.fenceRetryable, f.dialect.Retryable(atFence), "%v", atFence)
			_, atRow := f.guard.DoConcurrentWithReceipt(withDeadline(), token.Write{Resource: "other", Token: 6}, f.increment(6))
			require.Equal(t, f.dialect == sqlfence.MySQL, f.dialect.Retryable(atRow), "%v", atRow)
			for _, err := range []error{atFence, atRow} {
				require.ErrorContains(t, err, "previous holder")
				require.ErrorContains(t, err, "docs/runbooks/application.md")
			}
		})
	}
}
