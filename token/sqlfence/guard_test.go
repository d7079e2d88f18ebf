package sqlfence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeGuard returns a guard on a fakeDB that retries without delay.
func fakeGuard(t *testing.T, c Config) (*fakeDB, *Guard[*sql.Tx]) {
	t.Helper()
	f, db := newFakeDB(t)
	g, err := New(db, PostgreSQL, c)
	require.NoError(t, err)
	g.backoff = func(context.Context, int) error { return nil }
	return f, g
}

// writes returns a write function that adds text and returns value.
func writes(text, value string) func(context.Context, *sql.Tx) ([]byte, error) {
	return func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		_, err := tx.ExecContext(ctx, userWrites, text)
		return []byte(value), err
	}
}

func write(t token.Token, key token.IdempotencyKey) token.Write {
	return token.Write{Resource: "document", Token: t, IdempotencyKey: key}
}

func TestNew_ValidatesConfig(t *testing.T) {
	_, db := newFakeDB(t)
	for name, tc := range map[string]struct {
		db      *sql.DB
		d       Dialect
		c       Config
		wantErr []string
	}{
		"no database":     {nil, SQLite, Config{}, []string{"db is nil"}},
		"no dialect":      {db, 0, Config{}, []string{"dialect: Dialect(0) is not PostgreSQL, MySQL or SQLite"}},
		"unknown dialect": {db, 9, Config{}, []string{"dialect: Dialect(9)"}},
		"dirty reads": {db, PostgreSQL, Config{Isolation: sql.LevelReadUncommitted},
			[]string{"Isolation: PostgreSQL does not support Read Uncommitted"}},
		"snapshot":     {db, PostgreSQL, Config{Isolation: sql.LevelSnapshot}, []string{"Isolation"}},
		"linearizable": {db, PostgreSQL, Config{Isolation: sql.LevelLinearizable}, []string{"Isolation"}},
		"SQLite isolation": {db, SQLite, Config{Isolation: sql.LevelReadCommitted},
			[]string{"Isolation: SQLite does not support Read Committed"}},
		"negative attempts": {db, SQLite, Config{MaxAttempts: -1}, []string{"MaxAttempts: -1 is negative"}},
		"negative timeout":  {db, PostgreSQL, Config{IdleTimeout: -1}, []string{"IdleTimeout: -1ns is not between 1ms and"}},
		"timeout too short": {db, PostgreSQL, Config{IdleTimeout: time.Millisecond - 1}, []string{"IdleTimeout"}},
		"timeout too long":  {db, PostgreSQL, Config{IdleTimeout: 1 << 31 * time.Millisecond}, []string{"IdleTimeout"}},
		"SQLite timeout": {db, SQLite, Config{IdleTimeout: time.Second},
			[]string{"IdleTimeout: SQLite does not support it"}},
		"all at once": {nil, SQLite, Config{Isolation: sql.LevelSnapshot, MaxAttempts: -2},
			[]string{"db is nil", "Isolation", "MaxAttempts"}},
	} {
		g, err := New(tc.db, tc.d, tc.c)
		require.ErrorIs(t, err, token.ErrInvalid, name)
		require.Nil(t, g, name)
		for _, wantErr := range tc.wantErr {
			require.ErrorContains(t, err, wantErr, name)
		}
	}
	for d, levels := range map[Dialect][]sql.IsolationLevel{
		PostgreSQL: {sql.LevelDefault, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable},
		SQLite:     {sql.LevelDefault, sql.LevelSerializable},
	} {
		for _, level := range levels {
			_, err := New(db, d, Config{Isolation: level})
			require.NoError(t, err, "%v at %v", d, level)
		}
	}
}

func TestGuard_InvalidArguments(t *testing.T) {
	f, g := fakeGuard(t, Config{})
	f.before = func(statement string) error { panic("unexpected statement: " + statement) }
	ctx := context.Background()
	_, err := g.DoWithReceipt(ctx, write(5, ""), nil)
	require.ErrorIs(t, err, token.ErrInvalid)
	require.ErrorContains(t, err, `nil function for resource "document"`)
	err = g.Accept(ctx, write(5, "export"))
	require.ErrorIs(t, err, token.ErrInvalid)
	_, err = g.Highest(ctx, "a\x00b")
	require.ErrorIs(t, err, token.ErrInvalid)
	_, _, err = g.Receipt(ctx, "", "export")
	require.ErrorIs(t, err, token.ErrInvalid)
	_, _, err = g.Receipt(ctx, "document", "")
	require.ErrorIs(t, err, token.ErrInvalid)
}

// The first write creates the fence and the second locks it. Both set the
// timeout.
func TestDo_SetsIdleTimeout(t *testing.T) {
	for set, want := range map[time.Duration]string{0: "30000ms", time.Minute: "60000ms"} {
		f, g := fakeGuard(t, Config{IdleTimeout: set})
		for range 2 {
			_, err := g.DoWithReceipt(context.Background(), write(5, ""), writes("text", ""))
			require.NoError(t, err)
			require.Equal(t, want, f.limit)
			f.limit = nil
		}
	}
}

func TestDo_RollsBackOnError(t *testing.T) {
	broken := errors.New("broken")
	ctx, cancel := context.WithCancelCause(context.Background())
	lost := errors.New("lease lost")
	for name, tc := range map[string]struct {
		fn   func(ctx context.Context, tx *sql.Tx) ([]byte, error)
		want []error
	}{
		"error":          {func(ctx context.Context, tx *sql.Tx) ([]byte, error) { return nil, broken }, []error{broken}},
		"value too long": {writes("text", strings.Repeat("v", 65537)), []error{token.ErrInvalid}},
		"function rolls back": {func(_ context.Context, tx *sql.Tx) ([]byte, error) {
			return nil, tx.Rollback()
		}, []error{ErrTxDone}},
		"context canceled": {func(ctx context.Context, _ *sql.Tx) ([]byte, error) {
			cancel(lost)
			<-ctx.Done()
			return nil, nil
		}, []error{context.Canceled, lost}},
	} {
		t.Run(name, func(t *testing.T) {
			f, g := fakeGuard(t, Config{})
			_, err := g.DoWithReceipt(ctx, write(5, "export"), func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
				_, err := writes("text", "")(ctx, tx)
				require.NoError(t, err)
				return tc.fn(ctx, tx)
			})
			for _, want := range tc.want {
				require.ErrorIs(t, err, want)
			}
			require.NotErrorIs(t, err, token.ErrUnknownOutcome)
			require.Empty(t, f.committed.data)
			require.Empty(t, f.committed.fences)
			require.Empty(t, f.committed.operations)
		})
		if ctx.Err() != nil { // the next case needs a live context
			ctx, cancel = context.WithCancelCause(context.Background())
		}
	}
	cancel(nil)
}

func TestDo_LongestValue(t *testing.T) {
	_, g := fakeGuard(t, Config{})
	longest := strings.Repeat("v", 65536)
	for _, replayed := range []bool{false, true} {
		receipt, err := g.DoWithReceipt(context.Background(), write(5, "export"), writes("text", longest))
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5, Value: []byte(longest), Replayed: replayed}, receipt)
	}
}

func TestDo_EmptyValueIsNil(t *testing.T) {
	f, g := fakeGuard(t, Config{})
	for _, replayed := range []bool{false, true} {
		receipt, err := g.DoWithReceipt(context.Background(), write(5, "export"), writes("text", ""))
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5, Replayed: replayed}, receipt)
	}
	require.NotNil(t, f.committed.operations[[2]string{"document", "export"}].value, "NULL means that there is no receipt")
}

func TestDo_RollsBackOnPanic(t *testing.T) {
	f, g := fakeGuard(t, Config{})
	doAndExit := func(exit func()) {
		var wg sync.WaitGroup
		wg.Go(func() {
			defer func() { _ = recover() }()
			_, _ = g.DoWithReceipt(context.Background(), write(5, "export"), func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
				_, err := writes("text", "")(ctx, tx)
				exit()
				return nil, err
			})
		})
		wg.Wait()
	}
	for n, exit := range []func(){func() { panic("on purpose") }, runtime.Goexit} {
		doAndExit(exit)
		require.Equal(t, n+1, f.rollbacks)
		require.Empty(t, f.committed.data)
		require.Empty(t, f.committed.fences)
	}
	_, err := g.DoWithReceipt(context.Background(), write(5, "export"), writes("text", ""))
	require.NoError(t, err)
}

func TestDo_DetectsCommitByFunction(t *testing.T) {
	for name, end := range map[string]func(ctx context.Context, tx *sql.Tx) error{
		"through database/sql": func(_ context.Context, tx *sql.Tx) error { return tx.Commit() },
		"as a statement": func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, userCommits)
			return err
		},
	} {
		f, g := fakeGuard(t, Config{})
		_, err := g.DoWithReceipt(context.Background(), write(5, ""), writes("before", ""))
		require.NoError(t, err)
		_, err = g.DoWithReceipt(context.Background(), write(6, "export"), func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			return nil, end(ctx, tx)
		})
		require.ErrorIs(t, err, ErrTxDone, name)
		require.Equal(t, map[string]any{"document": int64(6)}, f.committed.fences, name)
		require.Empty(t, f.committed.operations, name)
	}
}

func TestFence_IsOneStatementOnPostgres(t *testing.T) {
	f, db := newFakeDB(t)
	f.committed.fences["document"] = int64(5)
	var sent []string
	f.before = func(statement string) error {
		sent = append(sent, statement)
		return nil
	}
	for _, n := range []token.Token{5, 6} {
		sent = nil
		tx, err := db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, Fence(t.Context(), tx, PostgreSQL, write(n, "")))
		require.NoError(t, tx.Commit())
		require.Equal(t, []string{begin, postgresRaise, commit}, sent)
	}
}

func TestGuard_CorruptRows(t *testing.T) {
	for name, column := range map[string]any{
		"negative": int64(-1), "zero": int64(0), "above 63 bits": "9223372036854775808", "NULL": nil,
		"no number": "ten", "a float": 1.5, "above 53 bits": int64(1 << 53),
	} {
		f, g := fakeGuard(t, Config{})
		ctx := context.Background()
		f.committed.fences["document"] = column
		_, err := g.DoWithReceipt(ctx, write(5, ""), writes("text", ""))
		require.ErrorIs(t, err, ErrCorrupt, name)
		require.NotErrorIs(t, err, token.ErrInvalid, name)
		require.ErrorContains(t, err, `fence of resource "document"`, name)
		require.ErrorIs(t, g.Accept(ctx, write(5, "")), ErrCorrupt, name)
		_, err = g.Highest(ctx, "document")
		require.ErrorIs(t, err, ErrCorrupt, name)

		f.committed.fences["document"] = int64(4)
		f.committed.operations[[2]string{"document", "export"}] = record{token: column, value: []byte{}}
		_, err = g.DoWithReceipt(ctx, write(5, "export"), writes("text", ""))
		require.ErrorIs(t, err, ErrCorrupt, name)
		require.ErrorContains(t, err, `operation "export" of resource "document"`, name)
		require.Empty(t, f.committed.data, name)
	}
}

func TestPruneReceipts_InvalidArguments(t *testing.T) {
	f, g := fakeGuard(t, Config{})
	f.before = func(statement string) error { panic("unexpected statement: " + statement) }
	for _, age := range []time.Duration{-time.Hour, 0, time.Millisecond - 1} {
		_, err := g.PruneReceipts(t.Context(), "", age)
		require.ErrorIs(t, err, token.ErrInvalid)
	}
	_, err := g.PruneReceipts(t.Context(), "\xff", time.Hour)
	require.ErrorIs(t, err, token.ErrInvalid)
}

func TestPruneMilliseconds_RoundsUp(t *testing.T) {
	milliseconds, err := pruneMilliseconds(time.Millisecond + 1)
	require.NoError(t, err)
	require.EqualValues(t, 2, milliseconds)
}

// uncounted is the result of a driver that does not count rows.
type uncounted struct{ driver.Result }

func (uncounted) RowsAffected() (int64, error) { return 1, errors.New("not counted") }

func TestRequireRowsAffected(t *testing.T) {
	broken := errors.New("broken")
	require.NoError(t, RequireRowsAffected(driver.RowsAffected(1), nil))
	require.NoError(t, RequireRowsAffected(driver.RowsAffected(2), nil))
	for name, result := range map[string]sql.Result{
		"no row": driver.RowsAffected(0), "negative": driver.RowsAffected(-1),
	} {
		require.ErrorIs(t, RequireRowsAffected(result, nil), ErrNotWritten, name)
	}
	require.ErrorIs(t, RequireRowsAffected(uncounted{}, nil), token.ErrUnknownOutcome)
	require.ErrorIs(t, RequireRowsAffected(nil, nil), token.ErrUnknownOutcome)
	require.Equal(t, broken, RequireRowsAffected(nil, broken))
	require.Equal(t, broken, RequireRowsAffected(driver.RowsAffected(1), broken))
}

func TestRead_Errors(t *testing.T) {
	f, g := fakeGuard(t, Config{})
	f.committed.fences["document"] = int64(5)
	broken := errors.New("broken")
	fail := func(context.Context, *sql.Tx) error { return broken }
	require.ErrorIs(t, g.Read(t.Context(), write(6, ""), nil), token.ErrInvalid)
	require.ErrorIs(t, g.Read(t.Context(), write(4, ""), fail), token.ErrStale)
	require.ErrorIs(t, g.Read(t.Context(), write(6, ""), fail), broken)
	f.committed.fences["document"] = int64(-1)
	require.ErrorIs(t, g.Read(t.Context(), write(6, ""), fail), ErrCorrupt)
	require.Equal(t, 3, f.rollbacks)
}
