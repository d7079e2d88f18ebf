package drivertest

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/fencetest"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// lists implements fencetest.Guard.
type lists struct{ fixture }

var errInjected = errors.New("injected failure")

func (l lists) add(list, text string) func(context.Context, *sql.Tx) ([]byte, error) {
	return func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		var length int
		err := tx.QueryRowContext(ctx, l.sql(`SELECT count(*) FROM entry WHERE list = $1`), list).Scan(&length)
		if err != nil {
			return nil, err
		}
		length++
		_, err = tx.ExecContext(ctx, l.sql(`INSERT INTO entry (list, seq, text) VALUES ($1, $2, $3)`), list, length, text)
		if err != nil {
			return nil, err
		}
		if strings.HasPrefix(text, "fail") {
			return nil, errInjected
		}
		return []byte(strconv.Itoa(length)), nil
	}
}

func (l lists) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return l.guard.DoWithReceipt(ctx, w, l.add(w.Resource, entry))
}

func (l lists) Accept(ctx context.Context, w token.Write) error { return l.guard.Accept(ctx, w) }

func (l lists) Highest(ctx context.Context, fixture string) (token.Token, error) {
	return l.guard.Highest(ctx, fixture)
}

func (l lists) Entries(ctx context.Context, list string) ([]string, error) {
	return l.entries(ctx, l.db.QueryContext, list)
}

func (l lists) ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) (list []string, err error) {
	err = l.guard.Read(ctx, token.Write{Resource: resource, Token: t}, func(ctx context.Context, tx *sql.Tx) error {
		checked()
		list, err = l.entries(ctx, tx.QueryContext, resource)
		return err
	})
	return list, err
}

func (l lists) entries(
	ctx context.Context, query func(context.Context, string, ...any) (*sql.Rows, error), list string,
) ([]string, error) {
	rows, err := query(ctx, l.sql(`SELECT text FROM entry WHERE list = $1 ORDER BY seq`), list)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var entries []string
	for rows.Next() {
		var text string
		if err := rows.Scan(&text); err != nil {
			return nil, err
		}
		entries = append(entries, text)
	}
	return entries, rows.Err()
}

// listsTx implements fencetest.Tx.
type listsTx struct {
	lists lists
	tx    *sql.Tx
}

func (x listsTx) Create(ctx context.Context, list, entry string) error {
	_, err := x.tx.ExecContext(ctx, x.lists.sql(`INSERT INTO entry (list, seq, text) VALUES ($1, 1, $2)`), list, entry)
	return err
}

func (x listsTx) Entries(ctx context.Context, list string) ([]string, error) {
	return x.lists.entries(ctx, x.tx.QueryContext, list)
}

func transactLists(
	ctx context.Context, g fencetest.Guard, form fencetest.Form, w token.Write, fn func(fencetest.Tx) error,
) (token.Receipt, error) {
	l := g.(lists)
	do := l.guard.DoWithReceipt
	if form == fencetest.Concurrent {
		do = l.guard.DoConcurrentWithReceipt
	}
	return do(ctx, w, func(_ context.Context, tx *sql.Tx) ([]byte, error) { return nil, fn(listsTx{l, tx}) })
}

func pruneLists(t *testing.T, g fencetest.Guard) {
	const age = time.Millisecond
	l := g.(lists)
	// A registered fence is kept for another second, so backdate it. Do not run the UPDATE
	// needlessly: on MySQL it would wait for the writes beside which the suite wants to prune.
	if l.queryInt(t, `SELECT count(*) FROM palisade_fence WHERE registered <> 0`) > 0 {
		l.exec(t, `UPDATE palisade_fence SET at = '2000-01-01' WHERE registered <> 0`)
	}
	time.Sleep(2 * age)
	_, err := l.guard.PruneFences(t.Context(), "", age)
	require.NoError(t, err)
}

func TestGuard_Conformance(t *testing.T) {
	testutil.Integration(t)
	onEach(t, func(t *testing.T, tgt target) {
		fencetest.Run(t, fencetest.Options{
			Steps:        fencetest.MinSteps, // each step commits to disk
			Prune:        pruneLists,
			Transact:     transactLists,
			SingleWriter: tgt.dialect == sqlfence.SQLite,
			Reopen: func(t *testing.T, g fencetest.Guard) fencetest.Guard {
				old := g.(lists)
				require.NoError(t, old.db.Close())
				old.db = old.connect(t)
				old.guard = newGuard(t, tgt, old.db, sqlfence.Config{})
				return old
			},
		}, func(t *testing.T) fencetest.Guard { return lists{newFixture(t, tgt, sqlfence.Config{})} })
	})
}

func TestGuard_Receipt(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		ctx := context.Background()
		_, known, err := f.guard.Receipt(ctx, "document", "export")
		require.NoError(t, err)
		require.False(t, known)

		_, err = f.guard.DoWithReceipt(ctx, token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}, f.increment(5))
		require.NoError(t, err)
		receipt, known, err := f.guard.Receipt(ctx, "document", "export")
		require.NoError(t, err)
		require.True(t, known)
		require.Equal(t, token.Receipt{Token: 5, Value: []byte("1"), Replayed: true}, receipt)
		require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, f.dbState(t))

		_, known, err = f.guard.Receipt(ctx, "another", "export")
		require.NoError(t, err)
		require.False(t, known, "keys are per resource")
	})
}

func statement(text string) func(context.Context, *sql.Tx) error {
	return func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, text)
		return err
	}
}

// badEnds lists ways for a write function to end its transaction without
// returning an error.
var badEnds = map[string]struct {
	end func(context.Context, *sql.Tx) error
	// commits is set if the function's earlier writes are committed.
	commits bool
	only    sqlfence.Dialect
}{
	"Commit":   {func(_ context.Context, tx *sql.Tx) error { return tx.Commit() }, true, 0},
	"Rollback": {func(_ context.Context, tx *sql.Tx) error { return tx.Rollback() }, false, 0},
	"COMMIT":   {statement(`COMMIT`), true, 0},
	"ROLLBACK": {statement(`ROLLBACK`), false, 0},
	"COMMIT and BEGIN": {func(ctx context.Context, tx *sql.Tx) error {
		return errors.Join(statement(`COMMIT`)(ctx, tx), statement(`BEGIN`)(ctx, tx))
	}, true, 0},
	"DDL": {statement(`CREATE TABLE other (id BIGINT)`), true, sqlfence.MySQL},
	"ignored error": {func(ctx context.Context, tx *sql.Tx) error {
		if statement(`SELECT 1/0`)(ctx, tx) == nil {
			return errors.New("no error")
		}
		return nil
	}, false, sqlfence.PostgreSQL},
	"implicit rollback": {func(ctx context.Context, tx *sql.Tx) error {
		if statement(`INSERT OR ROLLBACK INTO document VALUES ('document', 0, 0, 0)`)(ctx, tx) == nil {
			return errors.New("no error")
		}
		return nil
	}, false, sqlfence.SQLite},
}

func TestDo_DetectsEndedTransaction(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		for name, tc := range badEnds {
			if tc.only != 0 && tc.only != tgt.dialect {
				continue
			}
			t.Run(name, func(t *testing.T) {
				f := newFixture(t, tgt, sqlfence.Config{})
				ctx := context.Background()
				require.NoError(t, f.guard.Accept(ctx, token.Write{Resource: "document", Token: 4}))
				w := token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}
				_, err := f.guard.DoWithReceipt(ctx, w, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
					value, err := f.increment(5)(ctx, tx)
					return value, errors.Join(err, tc.end(ctx, tx))
				})
				require.Error(t, err)
				if name != "ignored error" {
					require.ErrorIs(t, err, sqlfence.ErrTxDone)
				}
				want := dbState{fence: 4}
				if tc.commits {
					want = dbState{fence: 5, writes: 1}
				}
				require.Equal(t, want, f.dbState(t))

				// The pooled connections must still work.
				for range 3 {
					receipt, err := f.guard.DoWithReceipt(ctx, w, f.increment(5))
					require.NoError(t, err)
					require.Equal(t, token.Token(5), receipt.Token)
				}
				require.Equal(t, dbState{fence: 5, receipts: 1, writes: want.writes + 1}, f.dbState(t))
			})
		}
	})
}

func TestDo_AllowsSavepoints(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		w := token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}
		_, err := f.guard.DoWithReceipt(context.Background(), w, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			if _, err := f.increment(5)(ctx, tx); err != nil {
				return nil, err
			}
			for _, text := range []string{`SAVEPOINT mine`, `UPDATE document SET writes = 100`, `ROLLBACK TO mine`} {
				if err := statement(text)(ctx, tx); err != nil {
					return nil, err
				}
			}
			return nil, nil
		})
		require.NoError(t, err)
		require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, f.dbState(t))
	})
}

func TestDo_DeferredConstraintRollsBack(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		if tgt.dialect == sqlfence.MySQL {
			t.Skip("MySQL has no deferred constraints")
		}
		f := newFixture(t, tgt, sqlfence.Config{})
		ctx := context.Background()
		w := token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}
		_, err := f.guard.DoWithReceipt(ctx, w, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			if _, err := f.increment(5)(ctx, tx); err != nil {
				return nil, err
			}
			return nil, statement(`INSERT INTO child VALUES (1)`)(ctx, tx)
		})
		require.ErrorContains(t, err, "sqlfence: commit: ")
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
		require.Equal(t, dbState{}, f.dbState(t))
		_, err = f.guard.DoWithReceipt(ctx, w, f.increment(5))
		require.NoError(t, err)
		require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, f.dbState(t))
	})
}

// Tables created by hand may lack the CHECK constraints.
func TestGuard_CorruptFence(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		for name, value := range map[string]string{
			"negative": "-5", "zero": "0", "NULL": "NULL", "no counter": "9007199254740992",
			"above 63 bits": "9223372036854775808", "a fraction": "5.5",
		} {
			f := newFixture(t, tgt, sqlfence.Config{})
			column := "NUMERIC"
			if tgt.dialect == sqlfence.MySQL {
				column = "TEXT" // NUMERIC would round
			}
			f.exec(t, `DROP TABLE palisade_fence`)
			f.exec(t, `CREATE TABLE palisade_fence (resource VARCHAR(64) PRIMARY KEY, token `+column+`, previous `+column+`,
				revision BIGINT DEFAULT 1, registered BIGINT DEFAULT 0, at TIMESTAMP NULL)`)
			f.exec(t, `INSERT INTO palisade_fence (resource, token) VALUES ('document', `+value+`)`)
			ctx := context.Background()
			_, err := f.guard.DoWithReceipt(ctx, token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}, f.increment(5))
			require.ErrorIs(t, err, sqlfence.ErrCorrupt, name)
			require.ErrorIs(t, f.guard.Accept(ctx, token.Write{Resource: "document", Token: 5}), sqlfence.ErrCorrupt, name)
			_, err = f.guard.Highest(ctx, "document")
			require.ErrorIs(t, err, sqlfence.ErrCorrupt, name)
			require.Zero(t, f.queryInt(t, `SELECT writes FROM document`), name)
		}
	})
}

func TestSchema_RejectsInvalidTokens(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		values := []string{"NULL", "9223372036854775808"}
		if tgt.dialect != sqlfence.PostgreSQL { // where TestGuard_CorruptFence covers these
			values = append(values, "-5", "0")
		}
		if tgt.dialect == sqlfence.SQLite {
			values = append(values, "'ten'", "5.5") // PostgreSQL would round 5.5 to 6
		}
		for _, value := range values {
			_, err := f.db.ExecContext(context.Background(), `INSERT INTO palisade_fence (resource, token) VALUES ('document', `+value+`)`)
			require.Error(t, err, value)
		}
	})
}

const pruneAge = time.Hour

// The other tests cover Do and DoConcurrent through the forms that return a receipt.
func TestGuard_WithoutReceipt(t *testing.T) {
	type doFunc func(context.Context, token.Lease, func(context.Context, *sql.Tx) error) error
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		ctx := boundedContext(t)
		increment := statement(incrementWrites)
		fail := func(ctx context.Context, tx *sql.Tx) error {
			require.NoError(t, increment(ctx, tx))
			return errFault
		}
		for key, do := range map[token.IdempotencyKey]doFunc{"Do": f.guard.Do, "DoConcurrent": f.guard.DoConcurrent} {
			once := token.WithIdempotencyKey(document(5), key)
			require.ErrorIs(t, do(ctx, once, nil), token.ErrInvalid, key)
			require.ErrorIs(t, do(ctx, once, fail), errFault, key)
			require.NoError(t, do(ctx, once, increment), key)
			require.NoError(t, do(ctx, once, fail), "%s called the function in a replay", key)
			require.ErrorIs(t, do(ctx, document(4), increment), token.ErrStale, key)
			receipt, _, err := f.guard.Receipt(ctx, "document", key)
			require.NoError(t, err, key)
			require.Equal(t, token.Receipt{Token: 5, Replayed: true}, receipt, key)
		}
		require.Equal(t, dbState{fence: 5, receipts: 2, writes: 2}, f.dbState(t))

		if f.dialect == sqlfence.SQLite { // has one writer
			return
		}
		// If the transactions took turns, the inner one would wait for the outer one.
		require.NoError(t, f.guard.DoConcurrent(ctx, document(5), func(ctx context.Context, _ *sql.Tx) error {
			return f.guard.DoConcurrent(ctx, document(5), increment)
		}))
		require.EqualValues(t, 3, f.dbState(t).writes)
	})
}

func TestRead_RefusesWrite(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		f.db.SetMaxOpenConns(1) // so that each call finds the changes of those before it counted
		for _, statement := range []string{
			`UPDATE document SET writes = 7`,
			`INSERT INTO parent VALUES (1)`,
			`DELETE FROM document`,
		} {
			err := f.guard.Read(t.Context(), document(5), func(ctx context.Context, tx *sql.Tx) error {
				_, err := tx.ExecContext(ctx, statement)
				return err
			})
			require.Error(t, err, statement)
			if tgt.dialect == sqlfence.SQLite { // the other databases refuse the statement themselves
				require.ErrorIs(t, err, token.ErrInvalid, statement)
			}
		}

		// The connection still reads and writes.
		_, err := lists{f}.ReadEntries(t.Context(), "document", 5, func() {})
		require.NoError(t, err)
		_, err = f.guard.DoWithReceipt(t.Context(), document(5), f.increment(5))
		require.NoError(t, err)
		require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t))
	})
}

func TestRead_SucceedsIfContextEndsAfterwards(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		ctx, cancel := context.WithCancel(t.Context())
		err := f.guard.Read(ctx, document(5), func(ctx context.Context, tx *sql.Tx) error {
			defer cancel()
			return tx.QueryRowContext(ctx, `SELECT writes FROM document`).Scan(new(int64))
		})
		require.NoError(t, err)
	})
}
