package drivertest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/token/sqlfence/pgxfence"
)

const incrementWrites = `UPDATE document SET writes = writes + 1`

// callerTx is a *sql.Tx or a pgx.Tx.
type callerTx struct {
	fence    func(ctx context.Context, resource string, n token.Token) error
	exec     func(statement string) error
	writes   func() (int64, error)
	commit   func() error
	rollback func() error
	// nested starts a savepoint.
	nested func() callerTx
}

// A beginFunc starts a transaction that is rolled back when the test ends.
type beginFunc func(*testing.T, fixture) callerTx

func beginSQL(t *testing.T, f fixture) callerTx {
	ctx := context.Background()
	tx, err := f.db.BeginTx(ctx, &sql.TxOptions{Isolation: f.level})
	for f.dialect.Retryable(err) { // opening an SQLite connection can be busy
		tx, err = f.db.BeginTx(ctx, &sql.TxOptions{Isolation: f.level})
	}
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback() })
	c := callerTx{
		fence: func(ctx context.Context, resource string, n token.Token) error {
			return sqlfence.Fence(ctx, tx, f.dialect, token.Write{Resource: resource, Token: n})
		},
		exec: func(text string) error { return statement(text)(ctx, tx) },
		writes: func() (n int64, err error) {
			err = tx.QueryRowContext(ctx, `SELECT writes FROM document`).Scan(&n)
			return n, err
		},
		commit: tx.Commit, rollback: tx.Rollback,
	}
	c.nested = func() callerTx {
		require.NoError(t, c.exec(`SAVEPOINT mine`))
		inner := c
		inner.commit = func() error { return c.exec(`RELEASE SAVEPOINT mine`) }
		inner.rollback = func() error { return c.exec(`ROLLBACK TO mine`) }
		return inner
	}
	return c
}

// beginPgx borrows a native connection from the fixture's pool.
func beginPgx(t *testing.T, f fixture) callerTx {
	ctx := context.Background()
	conn, err := f.db.Conn(ctx)
	require.NoError(t, err)
	var tx pgx.Tx
	require.NoError(t, conn.Raw(func(driverConn any) error {
		var options pgx.TxOptions
		if f.level != sql.LevelDefault {
			options.IsoLevel = pgx.TxIsoLevel(f.level.String())
		}
		tx, err = driverConn.(*stdlib.Conn).Conn().BeginTx(ctx, options)
		return err
	}))
	var wrap func(pgx.Tx, func() error) callerTx
	wrap = func(tx pgx.Tx, release func() error) callerTx {
		end := func(err error) error {
			_ = release()
			return err
		}
		return callerTx{
			fence: func(ctx context.Context, resource string, n token.Token) error {
				return pgxfence.Fence(ctx, tx, token.Write{Resource: resource, Token: n})
			},
			exec: func(text string) error {
				_, err := tx.Exec(ctx, text)
				return err
			},
			writes: func() (n int64, err error) {
				err = tx.QueryRow(ctx, `SELECT writes FROM document`).Scan(&n)
				return n, err
			},
			commit:   func() error { return end(tx.Commit(ctx)) },
			rollback: func() error { return end(tx.Rollback(ctx)) },
			nested: func() callerTx {
				inner, err := tx.Begin(ctx)
				require.NoError(t, err)
				return wrap(inner, func() error { return nil })
			},
		}
	}
	c := wrap(tx, conn.Close)
	t.Cleanup(func() { _ = c.rollback() })
	return c
}

// onEachTx runs test on every target, with each type of transaction.
func onEachTx(t *testing.T, test func(t *testing.T, f fixture, begin beginFunc)) {
	onEach(t, func(t *testing.T, tgt target) {
		run := func(name string, tgt target, begin beginFunc) {
			t.Run(name, func(t *testing.T) { test(t, newFixture(t, tgt, sqlfence.Config{}), begin) })
		}
		run("sql", tgt, beginSQL)
		if tgt.dialect == sqlfence.PostgreSQL {
			run("pgx", tgt, beginPgx)
		}
		if tgt.dialect != sqlfence.SQLite && tgt.level == sql.LevelReadCommitted {
			t.Run("ReadUncommitted", func(t *testing.T) { // Guard does not support this level
				f := newFixture(t, tgt, sqlfence.Config{})
				f.level = sql.LevelReadUncommitted
				test(t, f, beginSQL)
			})
		}
	})
}

func (f fixture) accept(t *testing.T, resource string, n token.Token) {
	t.Helper()
	require.NoError(t, f.guard.Accept(t.Context(), token.Write{Resource: resource, Token: n}))
}

// Each transaction appends its token to a list. The resource starts without a
// fence row, and half of the writers ignore errors from Fence.
func TestFence_NoStaleWriteCommits(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		attempt := func(ctx context.Context, n token.Token) error {
			tx := begin(t, f)
			defer tx.rollback()
			fenceErr := tx.fence(ctx, "document", n)
			if fenceErr != nil && n%2 == 0 {
				return fenceErr
			}
			writes, err := tx.writes()
			if err == nil || fenceErr != nil {
				err = tx.exec(fmt.Sprintf(`INSERT INTO entry VALUES ('%d', %d, '')`, n, writes+1))
			}
			if err == nil {
				err = tx.exec(fmt.Sprintf(`UPDATE document SET writes = %d`, writes+1))
			}
			if err == nil || fenceErr != nil {
				if err = tx.commit(); err == nil {
					return nil
				}
			}
			return errors.Join(fenceErr, err)
		}
		written := shuffled(t, token.ErrStale, func(ctx context.Context, n token.Token) error {
			for {
				if err := attempt(ctx, n); !f.dialect.Retryable(err) {
					return err
				}
				time.Sleep(rand.N(10 * time.Millisecond))
			}
		})
		require.GreaterOrEqual(t, written, int64(writesPerWriter))
		require.Equal(t, dbState{fence: writers, writes: written}, f.dbState(t))
		require.Equal(t, written, f.queryInt(t, `SELECT count(*) FROM entry`))
		var previous int64
		for seq := range written {
			n := f.queryInt(t, `SELECT list FROM entry WHERE seq = $1`, seq+1)
			require.GreaterOrEqual(t, n, previous, "write %d is stale", seq+1)
			previous = n
		}
	})
}

func TestFence_ErrorPreventsCommit(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		f.accept(t, "document", 5)
		canceled, cancel := context.WithCancelCause(t.Context())
		cancel(errLeaseLost)
		for _, tc := range []struct {
			ctx  context.Context
			n    token.Token
			want error
		}{{t.Context(), 4, token.ErrStale}, {t.Context(), 0, token.ErrInvalid}, {canceled, 6, errLeaseLost}} {
			for _, nested := range []bool{false, true} {
				tx := begin(t, f)
				require.NoError(t, tx.exec(incrementWrites))
				require.NoError(t, tx.fence(t.Context(), "another", 9))
				inner := tx
				if nested {
					inner = tx.nested()
				}
				require.ErrorIs(t, inner.fence(tc.ctx, "document", tc.n), tc.want)
				if nested {
					require.Error(t, inner.rollback())
				}
				require.Error(t, tx.exec(incrementWrites))
				require.Error(t, tx.commit())
				require.Equal(t, dbState{fence: 5}, f.dbState(t))
			}
		}
	})
}

func TestFence_SharesFencesWithGuard(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		tx := begin(t, f)
		require.NoError(t, tx.fence(t.Context(), "another", 3))
		undone := tx.nested()
		require.NoError(t, undone.fence(t.Context(), "document", 9))
		require.NoError(t, undone.rollback())
		kept := tx.nested()
		require.NoError(t, kept.fence(t.Context(), "document", 5))
		require.NoError(t, kept.commit())
		require.NoError(t, tx.fence(t.Context(), "document", 5), "equal token")
		require.NoError(t, tx.exec(incrementWrites))
		require.NoError(t, tx.commit())
		require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t))
		require.ErrorIs(t, f.guard.Accept(t.Context(), token.Write{Resource: "another", Token: 2}), token.ErrStale)

		got := <-f.goDo(t.Context(), 6, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			return nil, sqlfence.Fence(ctx, tx, f.dialect, token.Write{Resource: "document", Token: 7})
		})
		require.NoError(t, got.err)
		require.Equal(t, dbState{fence: 7, writes: 1}, f.dbState(t), "Do must not lower the fence")
	})
}

// Another holder writes between the transaction's first read and Fence. A stale
// token must fail, and a valid one must either conflict or see that write.
func TestFence_SnapshotPredatesCall(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		if f.name == "SQLite/RollbackJournal" {
			t.Skip("a reader blocks all writers")
		}
		for i, tc := range []struct{ initial, other, own token.Token }{
			{0, 6, 5}, {0, 5, 6}, {5, 6, 5}, {5, 5, 6}, {5, 5, 5},
		} {
			resource := fmt.Sprint(i)
			if tc.initial != 0 {
				f.accept(t, resource, tc.initial)
			}
			tx := begin(t, f)
			require.NoError(t, tx.exec(`SELECT count(*) FROM parent`))
			_, err := f.guard.DoWithReceipt(t.Context(), token.Write{Resource: resource, Token: tc.other}, f.increment(1))
			require.NoError(t, err)
			switch err := tx.fence(t.Context(), resource, tc.own); {
			case f.dialect.Retryable(err):
				require.NotEqual(t, sql.LevelReadCommitted, f.level, "%+v: %v", tc, err)
			case tc.own < tc.other:
				require.ErrorIs(t, err, token.ErrStale, "%+v", tc)
			default:
				require.NoError(t, err, "%+v", tc)
				writes, err := tx.writes()
				require.NoError(t, err)
				require.EqualValues(t, i+1, writes, "%+v", tc)
			}
			_ = tx.rollback()
		}
	})
}

func TestFence_PausedHolderBlocksSuccessor(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		if f.dialect == sqlfence.SQLite {
			t.Skip("the busy timeout cannot be canceled")
		}
		paused := begin(t, f)
		require.NoError(t, paused.fence(t.Context(), "document", 5))
		if f.dialect == sqlfence.PostgreSQL {
			require.NoError(t, paused.exec(`SELECT 1 / (current_setting('idle_in_transaction_session_timeout') = '30s')::int`))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		successor := begin(t, f)
		require.ErrorIs(t, successor.fence(ctx, "document", 6), context.DeadlineExceeded)
		require.Error(t, successor.commit())
		require.NoError(t, paused.commit())
		require.Equal(t, dbState{fence: 5}, f.dbState(t))
	})
}

func TestFence_DeadlockIsRetryable(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		if f.dialect == sqlfence.SQLite {
			t.Skip("SQLite has one writer")
		}
		a, b := begin(t, f), begin(t, f)
		require.NoError(t, a.fence(t.Context(), "a", 1))
		require.NoError(t, b.fence(t.Context(), "b", 1))
		var errA, errB error
		var wg sync.WaitGroup
		wg.Go(func() { errA = a.fence(t.Context(), "b", 1) })
		wg.Go(func() { errB = b.fence(t.Context(), "a", 1) })
		wg.Wait()
		if errA == nil {
			a, errA = b, errB
		}
		require.True(t, f.dialect.Retryable(errA), "%v", errA)
		require.Error(t, a.exec(incrementWrites), "must not run in autocommit mode")
	})
}

func TestFence_DetectsEndedTransaction(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		tx := begin(t, f)
		if f.dialect == sqlfence.PostgreSQL { // which never ends a transaction by itself
			require.NoError(t, tx.rollback())
		} else {
			require.NoError(t, tx.exec(`ROLLBACK`))
		}
		require.ErrorIs(t, tx.fence(t.Context(), "document", 5), sqlfence.ErrTxDone)
		require.Error(t, tx.exec(incrementWrites))
		require.ErrorIs(t, tx.fence(t.Context(), "document", 5), sqlfence.ErrTxDone)
	})
}

func TestFence_WrongDialectCommitsNothing(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		for _, d := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.SQLite, sqlfence.MySQL} {
			if d == tgt.dialect {
				continue
			}
			err := f.inTransaction(t.Context(), func(tx *sql.Tx) error {
				require.NoError(t, statement(incrementWrites)(t.Context(), tx))
				return sqlfence.Fence(t.Context(), tx, d, token.Write{Resource: "document", Token: 5})
			})
			require.Error(t, err, d)
			require.Equal(t, dbState{}, f.dbState(t), d)
			require.NotErrorIs(t, err, sqlfence.ErrTxDone, d)
		}
	})
}

func TestFence_MissingTable(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		const hint = "call sqlfence.Migrate"
		f.exec(t, `DROP TABLE document`)
		err := (<-f.goDo(t.Context(), 5, f.increment(5))).err
		require.Error(t, err)
		require.NotContains(t, err.Error(), hint)

		f.exec(t, `DROP TABLE palisade_fence`)
		require.ErrorContains(t, begin(t, f).fence(t.Context(), "document", 5), hint)
		require.ErrorContains(t, (<-f.goDo(t.Context(), 5, f.increment(5))).err, hint)
	})
}

func TestFence_GORMNestedTransaction(t *testing.T) {
	f := newFixture(t, targets()[0], sqlfence.Config{})
	f.accept(t, "document", 5)
	for _, prepare := range []bool{false, true} {
		db, err := gorm.Open(sqlite.New(sqlite.Config{Conn: f.db}), &gorm.Config{PrepareStmt: prepare, Logger: logger.Discard})
		require.NoError(t, err)
		fence := func(tx *gorm.DB) error {
			return sqlfence.Fence(t.Context(), sqlTx(tx), f.dialect, token.Write{Resource: "document", Token: 4})
		}
		require.ErrorIs(t, fence(db), token.ErrInvalid, "not a transaction")
		require.Error(t, db.Transaction(func(tx *gorm.DB) error {
			require.NoError(t, tx.Exec(incrementWrites).Error)
			require.ErrorIs(t, tx.Transaction(fence), token.ErrStale)
			return nil
		}))
		require.Equal(t, dbState{fence: 5}, f.dbState(t))
	}
}

// With unread rows, pgx cannot send the statement that aborts the transaction.
func TestFence_PgxBusyConnection(t *testing.T) {
	ctx := t.Context()
	conn, err := pgx.ConnectConfig(ctx, postgresConfig(t))
	require.NoError(t, err)
	defer conn.Close(ctx)
	outer, err := conn.Begin(ctx)
	require.NoError(t, err)
	inner, err := outer.Begin(ctx)
	require.NoError(t, err)
	rows, err := inner.Query(ctx, `SELECT 1`)
	require.NoError(t, err)
	require.Error(t, pgxfence.Fence(ctx, inner, token.Write{Resource: "document", Token: 5}))
	rows.Close()
	require.Error(t, outer.Commit(ctx))
}

// fakeLease is a token.Lease.
type fakeLease []token.Write

func (l fakeLease) Writes() ([]token.Write, error) { return l, nil }
func (l fakeLease) Reads() ([]token.Write, error)  { return l, nil }

func TestFence_UsesEachKeyOfLease(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		write := func(lease token.Lease) error {
			tx, err := f.db.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			err = sqlfence.Fence(t.Context(), tx, f.dialect, lease)
			require.Equal(t, err == nil, tx.Commit() == nil, "a failed Fence must roll back")
			return err
		}
		require.NoError(t, write(fakeLease{{Resource: "bob", Token: 900}}))
		require.NoError(t, write(fakeLease{{Resource: "ada", Token: 5}}))
		require.ErrorIs(t, write(fakeLease{{Resource: "ada", Token: 6}, {Resource: "bob", Token: 899}}), token.ErrStale)
		keyed := token.Write{Resource: "bob", Token: 900, IdempotencyKey: "export"}
		require.ErrorIs(t, write(fakeLease{{Resource: "ada", Token: 6}, keyed}), token.ErrInvalid)
		require.ErrorIs(t, write(fakeLease{}), token.ErrInvalid)
		require.ErrorIs(t, write(nil), token.ErrInvalid)
	})
}
