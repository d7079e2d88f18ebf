package drivertest

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/token/sqlfence/pgxfence"
)

// TestGuard_Conformance covers the safety of DoConcurrent beside Do. This file covers the rest.

func document(n token.Token) token.Write { return token.Write{Resource: "document", Token: n} }

func nothing(context.Context, *sql.Tx) ([]byte, error) { return nil, nil }

// during calls meanwhile inside a concurrent transaction of lease that has incremented the counter.
func (f fixture) during(t *testing.T, lease token.Lease, meanwhile func()) error {
	if f.dialect == sqlfence.SQLite {
		t.Skip("SQLite has one writer")
	}
	withoutRetries := newGuard(t, f.target, f.db, sqlfence.Config{MaxAttempts: 1})
	_, err := withoutRetries.DoConcurrentWithReceipt(t.Context(), lease, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		err := statement(incrementWrites)(ctx, tx)
		meanwhile()
		return nil, err
	})
	return err
}

func TestDoConcurrent_NoConflictWithinLease(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{MaxAttempts: 1})
		require.NoError(t, f.during(t, token.WithIdempotencyKey(document(5), "outer"), func() {
			f.backdateFences(t) // so that the next call tries to record its use
			_, err := f.guard.DoWithReceipt(boundedContext(t), document(5), func(ctx context.Context, _ *sql.Tx) ([]byte, error) {
				_, err := f.guard.DoConcurrentWithReceipt(ctx, token.WithIdempotencyKey(document(5), "inner"), nothing)
				return nil, err
			})
			require.NoError(t, err)
		}))
		require.Equal(t, dbState{fence: 5, receipts: 2, writes: 1}, f.dbState(t))
	})
}

func TestDoConcurrent_EndedByEachChangeOfFence(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{MaxAttempts: 1})
		set := fakeLease{{Resource: "another", Token: 1}, document(5)}
		require.ErrorIs(t, f.during(t, set, func() {
			_, err := f.guard.DoWithReceipt(t.Context(), document(6), nothing)
			require.NoError(t, err)
		}), token.ErrStale)
		require.ErrorIs(t, f.during(t, document(6), func() { f.accept(t, "document", 7) }), token.ErrStale)
		require.ErrorIs(t, f.during(t, document(7), func() {
			f.pruneAll(t)
			f.accept(t, "document", 8)
		}), token.ErrStale)
		require.ErrorIs(t, f.during(t, document(forgedToken), func() {
			require.NoError(t, f.guard.ResetFence(t.Context(), token.Reset{Resource: "document", From: forgedToken, To: 9}))
		}), sqlfence.ErrContended)
		require.Zero(t, f.dbState(t).writes)
	})
}

// One worker is in its commit, where a deferred constraint waits for a row. While the successor
// waits for that worker, no other worker may get the share lock.
func TestDoConcurrent_DoesNotOvertakeSuccessor(t *testing.T) {
	onEachLevel(t, func(t *testing.T, f fixture) {
		f.exec(t, `INSERT INTO parent VALUES (1)`)
		blocker := beginSQL(t, f)
		require.NoError(t, blocker.exec(`SELECT 1 FROM parent FOR UPDATE`))
		var first, successor error
		var wg sync.WaitGroup
		wg.Go(func() {
			_, first = f.guard.DoConcurrentWithReceipt(t.Context(), document(5), func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
				return nil, statement(`INSERT INTO child VALUES (1)`)(ctx, tx)
			})
		})
		f.waitBlocked(t, 1)
		wg.Go(func() { successor = f.guard.Accept(t.Context(), document(6)) })
		f.waitBlocked(t, 2)
		second := f.during(t, document(5), func() {})
		require.NoError(t, blocker.rollback())
		wg.Wait()
		require.NoError(t, first)
		require.NoError(t, successor)
		require.ErrorIs(t, second, sqlfence.ErrContended)
	})
}

// The successor holds the fence, and needs a row of the old holder's outer transaction. If the
// inner transaction waited for the fence, that would be a deadlock which the database cannot see.
func TestDoConcurrent_NestedDoesNotWaitForSuccessor(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{MaxAttempts: 3})
		var successor chan outcome
		require.Error(t, f.during(t, document(5), func() {
			holding := make(chan struct{}, 1)
			successor = f.goDo(t.Context(), 6, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
				holding <- struct{}{}
				return nil, statement(incrementWrites)(ctx, tx)
			})
			<-holding
			ctx := boundedContext(t)
			runs := 0
			_, err := f.guard.DoConcurrentWithReceipt(ctx, document(5), func(context.Context, *sql.Tx) ([]byte, error) {
				runs++
				return nil, nil
			})
			require.Error(t, err)
			require.NoError(t, ctx.Err())
			require.LessOrEqual(t, runs, 1)
		}))
		require.NoError(t, (<-successor).err)
		require.Equal(t, dbState{fence: 6, writes: 1}, f.dbState(t))
	})
}

// A conflict makes the outer function run twice. Only an idempotency key, which
// docs/reference/guards.md therefore asks for, keeps the inner transaction from committing twice.
func TestDoConcurrent_NestedCommitsOnce(t *testing.T) {
	conflicts := map[sqlfence.Dialect]string{
		sqlfence.PostgreSQL: `DO 'BEGIN RAISE serialization_failure; END'`,
		sqlfence.MySQL:      `SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213`,
	}
	onEach(t, func(t *testing.T, tgt target) {
		if tgt.dialect == sqlfence.SQLite {
			t.Skip("SQLite has one writer")
		}
		f := newFixture(t, tgt, sqlfence.Config{})
		innerCommits := func(outer, inner token.Lease) int64 {
			before := f.dbState(t).writes
			runs := 0
			_, err := f.guard.DoConcurrentWithReceipt(boundedContext(t), outer, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
				runs++
				_, err := f.guard.DoConcurrentWithReceipt(ctx, inner, f.increment(5))
				if err != nil || runs > 1 {
					return nil, err
				}
				return nil, statement(conflicts[tgt.dialect])(ctx, tx)
			})
			require.NoError(t, err)
			require.Equal(t, 2, runs)
			return f.dbState(t).writes - before
		}
		lease := document(5)
		require.EqualValues(t, 2, innerCommits(lease, lease))
		outer := token.WithIdempotencyKey(lease, "job 17")
		require.EqualValues(t, 1, innerCommits(outer, token.WithIdempotencyKey(lease, "job 17: started")))
	})
}

func TestDoConcurrent_IgnoresTakeoverInOtherSchema(t *testing.T) {
	other := newFixture(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{})
	require.NoError(t, other.during(t, document(5), func() {}))
	f := newFixture(t, other.target, sqlfence.Config{})
	require.NoError(t, f.during(t, document(5), func() {
		require.NoError(t, beginSQL(t, other).fence(t.Context(), "document", 6))
	}))
}

// A conflict within a lease must not cause another, and a stale holder must not be told to retry.
func TestFence_NoNeedlessRetry(t *testing.T) {
	f := newFixture(t, postgresAt(sql.LevelRepeatableRead), sqlfence.Config{})
	snapshot := func() callerTx {
		tx := beginSQL(t, f)
		require.NoError(t, tx.exec(`SELECT count(*) FROM parent`))
		return tx
	}
	stale := snapshot()
	early := snapshot()
	f.accept(t, "document", 5)
	late := snapshot()

	err := stale.fence(t.Context(), "document", 4)
	require.ErrorIs(t, err, token.ErrStale)
	require.False(t, f.dialect.Retryable(err))
	require.True(t, f.dialect.Retryable(early.fence(t.Context(), "document", 5)))
	require.NoError(t, late.fence(t.Context(), "document", 5))
}

// The old holder commits after the successor's snapshot, in either form. The successor must see
// that write or conflict. Even a conflict must stop the old holder, which could otherwise cause
// one at each retry.
func TestFence_TakesOverWithOneRetry(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		if f.dialect == sqlfence.SQLite {
			t.Skip("SQLite has one writer")
		}
		var old token.Token
		for _, write := range []writeFunc{f.guard.DoWithReceipt, f.guard.DoConcurrentWithReceipt} {
			old += 10
			_, err := write(t.Context(), document(old), nothing)
			require.NoError(t, err)
			tx := begin(t, f)
			require.NoError(t, tx.exec(`INSERT INTO parent VALUES (`+old.String()+`)`))
			require.NoError(t, tx.exec(`SELECT count(*) FROM parent`))
			_, err = write(t.Context(), document(old), f.increment(1))
			require.NoError(t, err)

			if err := tx.fence(t.Context(), "document", old+1); err != nil {
				require.True(t, f.dialect.Retryable(err), "%v", err)
				require.False(t, f.dialect == sqlfence.PostgreSQL && f.level == sql.LevelReadCommitted, "%v", err)
				require.Error(t, tx.commit())
				require.Zero(t, f.queryInt(t, `SELECT count(*) FROM parent WHERE id = $1`, old))
				_, err = write(t.Context(), document(old), nothing)
				require.ErrorIs(t, err, token.ErrStale)
				tx = begin(t, f)
				require.NoError(t, tx.fence(t.Context(), "document", old+1))
			}
			writes, err := tx.writes()
			require.NoError(t, err)
			require.NoError(t, tx.commit())
			require.Equal(t, f.dbState(t).writes, writes)
			require.Zero(t, f.queryInt(t, `SELECT count(*) FROM palisade_registration`))
		}
	})
}

type writeFunc func(context.Context, token.Lease, func(context.Context, *sql.Tx) ([]byte, error)) (token.Receipt, error)

func TestFence_TakeoverKeepsLocalSettings(t *testing.T) {
	f := newFixture(t, postgresAt(sql.LevelRepeatableRead), sqlfence.Config{})
	require.NoError(t, f.during(t, document(5), func() {}))
	var schema string
	require.NoError(t, f.db.QueryRowContext(t.Context(), `SELECT current_schema()`).Scan(&schema))

	const role = "pg_monitor" // any role that exists
	f.exec(t, `GRANT USAGE ON SCHEMA `+schema+` TO `+role)
	f.exec(t, `GRANT ALL ON ALL TABLES IN SCHEMA `+schema+` TO `+role)
	f.exec(t, `ALTER TABLE palisade_fence ADD CHECK (current_user = '`+role+`') NOT VALID`)

	other := newFixture(t, f.target, sqlfence.Config{})
	tx := beginSQL(t, other)
	require.NoError(t, tx.exec(`SET LOCAL search_path = `+schema))
	require.NoError(t, tx.exec(`SET LOCAL ROLE `+role))
	require.True(t, f.dialect.Retryable(tx.fence(t.Context(), "document", 6)))
	require.EqualValues(t, 6, f.dbState(t).fence)
	require.Zero(t, other.dbState(t))
}

// Each transaction stays open while the next ones run, first with new keys and then with old ones.
func TestDo_NeighboringKeysDoNotConflict(t *testing.T) {
	const orders, overlapping = 400, 8
	onEach(t, func(t *testing.T, tgt target) {
		if tgt.dialect == sqlfence.SQLite || tgt.level != sql.LevelSerializable {
			t.Skip("needs concurrent serializable transactions")
		}
		f := newFixture(t, tgt, sqlfence.Config{MaxAttempts: 1})
		var write func(order int, n token.Token) error
		write = func(order int, n token.Token) error {
			w := token.Write{Resource: fmt.Sprint("order/", order), Token: n, IdempotencyKey: token.IdempotencyKey(n.String())}
			_, err := f.guard.DoWithReceipt(boundedContext(t), w, func(context.Context, *sql.Tx) ([]byte, error) {
				if order%overlapping == 0 {
					return nil, nil
				}
				return nil, write(order+1, n)
			})
			return err
		}
		for _, n := range []token.Token{5, 6} {
			for order := 1; order <= orders; order += overlapping {
				require.NoError(t, write(order, n))
			}
		}
		require.Equal(t, dbState{fence: 6, receipts: 2 * orders}, f.dbState(t))
	})
}

func TestDoConcurrent_Pgx(t *testing.T) {
	config, err := pgxpool.ParseConfig("")
	require.NoError(t, err)
	config.ConnConfig = inOwnSchema(t, postgresConfig(t))
	tgt := postgresAt(sql.LevelDefault)
	tgt.open = func(*testing.T) func(*testing.T) *sql.DB { return connectTo(config.ConnConfig) }
	f := newFixture(t, tgt, sqlfence.Config{})
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	guard, err := pgxfence.New(pool, sqlfence.Config{Isolation: sql.LevelSerializable})
	require.NoError(t, err)

	write := func(key token.IdempotencyKey, meanwhile func()) (token.Receipt, error) {
		lease := token.WithIdempotencyKey(document(5), key)
		return guard.DoConcurrentWithReceipt(t.Context(), lease, func(ctx context.Context, tx pgx.Tx) (settings []byte, err error) {
			meanwhile()
			err = tx.QueryRow(ctx, incrementWrites+` RETURNING
				current_setting('transaction_isolation') || ' ' || current_setting('idle_in_transaction_session_timeout')`).Scan(&settings)
			return settings, err
		})
	}
	for _, replayed := range []bool{false, true} {
		receipt, err := write("first", func() {})
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5, Value: []byte("serializable 30s"), Replayed: replayed}, receipt)
	}
	_, err = write("second", func() { f.accept(t, "document", 6) })
	require.ErrorIs(t, err, token.ErrStale)
	require.Equal(t, dbState{fence: 6, receipts: 1, writes: 1}, f.dbState(t))

	f.backdateFences(t)
	pruned, err := guard.PruneFences(t.Context(), "", pruneAge)
	require.NoError(t, err)
	require.EqualValues(t, 1, pruned)

	f.insertPrunable(t, "order/17", 2)
	pruned, err = guard.PruneReceipts(t.Context(), "order/", pruneAge)
	require.NoError(t, err)
	require.EqualValues(t, 2, pruned)
	require.ErrorIs(t, guard.Read(t.Context(), document(5), func(context.Context, pgx.Tx) error { return nil }), token.ErrStale)
}

func TestDoConcurrent_GORM(t *testing.T) {
	for _, prepare := range []bool{false, true} {
		f := newFixture(t, postgresAt(sql.LevelDefault), sqlfence.Config{})
		db, err := gorm.Open(postgres.New(postgres.Config{Conn: f.db}), &gorm.Config{PrepareStmt: prepare})
		require.NoError(t, err)
		increment := func(tx *gorm.DB) error {
			return tx.Table("document").Where("true").Update("writes", gorm.Expr("writes + 1")).Error
		}
		write := func(fenceAfterwards token.Token) error {
			_, err := f.guard.DoConcurrentWithReceipt(t.Context(), document(5), func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
				require.NoError(t, increment(gormTx(ctx, db, tx)))
				require.NoError(t, gormTx(ctx, db, tx).Transaction(increment))
				return nil, f.guard.Accept(ctx, document(fenceAfterwards))
			})
			return err
		}
		require.NoError(t, write(5))
		require.ErrorIs(t, write(6), token.ErrStale)
		require.Equal(t, dbState{fence: 6, writes: 2}, f.dbState(t))
		require.NoError(t, increment(db), "db must not be bound to the transaction")
	}
}
