package drivertest

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// These statements use a fence column instead of a Guard.
const (
	fencedUpdate = `UPDATE document SET writes = writes + 1, writer = $2, last_fence = $2
WHERE id = $1 AND last_fence <= $2`
	fencedUpsert = `INSERT INTO document (id, writes, writer, last_fence) VALUES ($1, 1, $2, $2)
ON CONFLICT (id) DO UPDATE
SET writes = document.writes + 1, writer = excluded.writer, last_fence = excluded.last_fence
WHERE document.last_fence <= excluded.last_fence`
)

// retryTransaction runs work in a transaction and retries conflicts.
func (f fixture) retryTransaction(ctx context.Context, work func(*sql.Tx) error) error {
	for {
		err := f.inTransaction(ctx, work)
		if !f.dialect.Retryable(err) {
			return err
		}
		time.Sleep(rand.N(10 * time.Millisecond))
	}
}

func (f fixture) inTransaction(ctx context.Context, work func(*sql.Tx) error) error {
	tx, err := f.db.BeginTx(ctx, &sql.TxOptions{Isolation: f.level})
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if err := work(tx); err != nil {
		return err
	}
	return tx.Commit()
}

func isSerializationFailure(err error) bool {
	var state interface{ SQLState() string }
	return errors.As(err, &state) && state.SQLState() == "40001"
}

// updateColumn runs fencedUpdate, or its MySQL equivalent, with the given increment.
func (f fixture) updateColumn(ctx context.Context, db sqlfence.Execer, id string, n token.Token, increment int) error {
	if f.dialect == sqlfence.MySQL {
		return sqlfence.UpdateMySQL(ctx, db,
			`UPDATE document SET writes = writes + ?, writer = ?, last_fence = LAST_INSERT_ID(?) WHERE id = ? AND last_fence <= ?`,
			increment, n, n, id, n)
	}
	update := strings.Replace(fencedUpdate, "+ 1", "+ $3", 1)
	return sqlfence.RequireRowsAffected(db.ExecContext(ctx, f.sql(update), id, int64(n), increment))
}

func TestFenceColumn_AcceptsRepeatedValues(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		f.db.SetMaxOpenConns(1) // a result must not depend on the session's earlier statements
		for range 2 {
			require.NoError(t, f.updateColumn(t.Context(), f.db, "document", 5, 0))
			require.NoError(t, f.updateColumn(t.Context(), f.db, "document", 5, 0))
			require.ErrorIs(t, f.updateColumn(t.Context(), f.db, "document", 4, 0), sqlfence.ErrNotWritten)
			require.ErrorIs(t, f.updateColumn(t.Context(), f.db, "no such", 5, 0), sqlfence.ErrNotWritten)
		}
		require.ErrorIs(t, sqlfence.UpdateMySQL(t.Context(), f.db, fencedUpdate), token.ErrInvalid)
	})
}

func TestFenceColumn_RejectsStaleToken(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		if tgt.dialect == sqlfence.MySQL {
			t.Skip("MySQL has no conditional upsert")
		}
		f := newFixture(t, tgt, sqlfence.Config{})
		run := func(statement, id string, fence int64) error {
			return sqlfence.RequireRowsAffected(f.db.ExecContext(context.Background(), f.sql(statement), id, fence))
		}
		require.NoError(t, run(fencedUpdate, "document", 5))
		require.NoError(t, run(fencedUpdate, "document", 5), "equal token")
		require.ErrorIs(t, run(fencedUpdate, "document", 4), sqlfence.ErrNotWritten)
		require.ErrorIs(t, run(fencedUpdate, "no such", 6), sqlfence.ErrNotWritten)
		require.NoError(t, run(fencedUpsert, "document", 6))
		require.ErrorIs(t, run(fencedUpsert, "document", 5), sqlfence.ErrNotWritten)
		require.NoError(t, run(fencedUpsert, "new", 5))
		require.ErrorIs(t, run(fencedUpsert, "new", 4), sqlfence.ErrNotWritten)
		require.EqualValues(t, 3, f.queryInt(t, `SELECT writes FROM document WHERE id = 'document'`))
		require.EqualValues(t, 1, f.queryInt(t, `SELECT writes FROM document WHERE id = 'new'`))
	})
}

func TestFenceColumn_OneWritePerLease(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		write := func(n token.Token) error {
			if f.dialect == sqlfence.MySQL {
				return sqlfence.UpdateMySQL(t.Context(), f.db,
					`UPDATE document SET writes = writes + 1, last_fence = LAST_INSERT_ID(?) WHERE last_fence < ?`, n, n)
			}
			return sqlfence.RequireRowsAffected(f.db.ExecContext(t.Context(),
				f.sql(`UPDATE document SET writes = writes + 1, last_fence = $1 WHERE last_fence < $1`), n))
		}
		require.NoError(t, write(5))
		require.ErrorIs(t, write(5), sqlfence.ErrNotWritten, "second write")
		require.ErrorIs(t, write(4), sqlfence.ErrNotWritten, "stale token")
		require.NoError(t, write(6))
		require.NoError(t, f.updateColumn(t.Context(), f.db, "document", 7, 0))
		require.ErrorIs(t, write(7), sqlfence.ErrNotWritten, "the raise has used up the write")
		require.Equal(t, dbState{writes: 2}, f.dbState(t))
	})
}

var seedFlag = flag.Uint64("seed", 0, "random seed; 0 picks a new one")

const (
	writers         = 32
	writesPerWriter = 3
)

// shuffled runs one concurrent writer per token, started in random order, and
// returns the number of successful writes. All others must fail with wantErr.
func shuffled(t *testing.T, wantErr error, write func(ctx context.Context, w token.Token) error) int64 {
	t.Helper()
	seed := *seedFlag
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("replay with: go test -run '%s' -seed %d", t.Name(), seed)
	start := make(chan struct{})
	var wg sync.WaitGroup
	var written atomic.Int64
	for _, n := range rand.New(rand.NewPCG(seed, 0)).Perm(writers) {
		wg.Go(func() {
			<-start
			for range writesPerWriter {
				switch err := write(context.Background(), token.Token(n+1)); {
				case err == nil:
					written.Add(1)
				case !errors.Is(err, wantErr):
					t.Errorf("token %d: %v", n+1, err)
				}
			}
		})
	}
	close(start)
	wg.Wait()
	return written.Load()
}

func TestFenceColumn_ConcurrentUpdates(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		written := shuffled(t, sqlfence.ErrNotWritten, func(ctx context.Context, n token.Token) error {
			return f.retryTransaction(ctx, func(tx *sql.Tx) error {
				return f.updateColumn(ctx, tx, "document", n, 1)
			})
		})
		require.GreaterOrEqual(t, written, int64(writesPerWriter))
		require.Equal(t, dbState{writes: written}, f.dbState(t))
		require.EqualValues(t, writers, f.queryInt(t, `SELECT writer FROM document`))
		require.EqualValues(t, writers, f.queryInt(t, `SELECT last_fence FROM document`))
	})
}

func TestFenceColumn_ConcurrentUpserts(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		if tgt.dialect == sqlfence.MySQL {
			t.Skip("MySQL has no conditional upsert")
		}
		f := newFixture(t, tgt, sqlfence.Config{})
		written := shuffled(t, sqlfence.ErrNotWritten, func(ctx context.Context, n token.Token) error {
			return f.retryTransaction(ctx, func(tx *sql.Tx) error {
				return sqlfence.RequireRowsAffected(tx.ExecContext(ctx, f.sql(fencedUpsert), "new", int64(n)))
			})
		})
		require.GreaterOrEqual(t, written, int64(writesPerWriter))
		require.Equal(t, written, f.queryInt(t, `SELECT writes FROM document WHERE id = 'new'`))
		require.EqualValues(t, writers, f.queryInt(t, `SELECT writer FROM document WHERE id = 'new'`))
	})
}
