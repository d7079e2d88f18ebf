package sqlfence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// stateError imitates a PostgreSQL driver error.
type stateError string

func (e stateError) Error() string    { return "SQLSTATE " + string(e) }
func (e stateError) SQLState() string { return string(e) }

// codeError imitates an SQLite driver error.
type codeError int

func (e codeError) Error() string { return fmt.Sprintf("code %d", int(e)) }
func (e codeError) Code() int     { return int(e) }

// failNth returns a hook that fails the nth statement.
func failNth(n int, err error) func(string) error {
	return func(string) error {
		n--
		if n == 0 {
			return err
		}
		return nil
	}
}

// failOn returns a hook that always fails the given statement.
func failOn(statement string, err error) func(string) error {
	return func(s string) error {
		if s == statement {
			return err
		}
		return nil
	}
}

// Each statement fails in turn, before or after taking effect. A retry must leave
// exactly one write.
func TestDo_FailsAtEveryStatement(t *testing.T) {
	lost := errors.New("connection lost")
	for _, after := range []bool{false, true} {
		failures := 0
		for n := 1; ; n++ {
			f, g := fakeGuard(t, Config{})
			ctx := context.Background()
			hook := failNth(n, lost)
			if after {
				f.after = hook
			} else {
				f.before = hook
			}
			receipt, err := g.DoWithReceipt(ctx, write(5, "export"), writes("text", "value"))
			name := fmt.Sprintf("statement %d, after its effect: %v", n, after)
			if err == nil { // n is past the last statement
				require.Equal(t, token.Receipt{Token: 5, Value: []byte("value")}, receipt, name)
				break
			}
			failures++
			require.ErrorIs(t, err, lost, name)
			done := len(f.committed.data) > 0
			require.Equal(t, done, len(f.committed.fences) > 0, "%s: the fence and the data", name)
			require.Equal(t, done, len(f.committed.operations) > 0, "%s: the operation and the data", name)
			if done {
				require.ErrorIs(t, err, token.ErrUnknownOutcome, name)
			}
			f.before, f.after = nil, nil
			receipt, err = g.DoWithReceipt(ctx, write(6, "export"), writes("text", "other"))
			require.NoError(t, err, name)
			require.Equal(t, done, receipt.Replayed, name)
			require.Equal(t, []string{"text"}, f.committed.data, "%s: exactly once", name)
			require.Equal(t, map[string]any{"document": int64(6)}, f.committed.fences, name)
		}
		require.Equal(t, 9, failures, "begin, raise, lock floor, mark, lock receipt, write, check mark, save receipt, commit")
	}
}

func TestCommit_UnknownOutcome(t *testing.T) {
	for name, err := range map[string]error{
		"connection lost":    errors.New("unexpected EOF"),
		"bad connection":     driver.ErrBadConn,
		"deadline":           context.DeadlineExceeded,
		"server shutdown":    stateError("57P01"),
		"completion unknown": stateError("40003"),
		"I/O error":          stateError("58030"),
		"internal error":     stateError("XX000"),
	} {
		for _, effect := range []bool{false, true} {
			f, g := fakeGuard(t, Config{})
			if effect {
				f.after = failOn(commit, err)
			} else {
				f.before = failOn(commit, err)
			}
			_, got := g.DoWithReceipt(context.Background(), write(5, "export"), writes("text", "value"))
			require.ErrorIs(t, got, token.ErrUnknownOutcome, name)
			require.ErrorIs(t, got, err, name)
			f.before, f.after = nil, nil
			receipt, got := g.DoWithReceipt(context.Background(), write(5, "export"), writes("text", "value"))
			require.NoError(t, got, name)
			require.Equal(t, token.Receipt{Token: 5, Value: []byte("value"), Replayed: effect}, receipt, name)
			require.Equal(t, []string{"text"}, f.committed.data, name)
		}
	}
}

// A driver may return the cause of the context, which can be the error of another write.
func TestCommit_UnknownOutcomeIsNotStale(t *testing.T) {
	f, g := fakeGuard(t, Config{})
	f.after = failOn(commit, &token.StaleError{Resource: "other", Given: 1, Highest: 2})
	_, err := g.DoWithReceipt(t.Context(), write(5, ""), writes("text", ""))
	require.ErrorIs(t, err, token.ErrUnknownOutcome)
	require.NotErrorIs(t, err, token.ErrStale)
}

func TestCommit_RejectedIsDefinite(t *testing.T) {
	for _, state := range []stateError{"23503", "P0001", "22003", "44000"} {
		f, g := fakeGuard(t, Config{})
		f.before = failOn(commit, state)
		_, err := g.DoWithReceipt(context.Background(), write(5, "export"), writes("text", ""))
		require.ErrorIs(t, err, state)
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	}
}

func TestCommit_SkippedAfterCancel(t *testing.T) {
	f, g := fakeGuard(t, Config{})
	ctx, cancel := context.WithCancel(context.Background())
	f.before = failOn(commit, errors.New("sent"))
	f.after = func(statement string) error {
		if statement == postgresQueries.saveReceipt {
			cancel()
		}
		return nil
	}
	_, err := g.DoWithReceipt(ctx, write(5, "export"), writes("text", ""))
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	require.NotContains(t, err.Error(), "sent")
	require.Empty(t, f.committed.data)
}

// lateCancelDriver cancels a context at the start of each Commit.
type lateCancelDriver struct {
	Driver[*sql.Tx]
	cancel context.CancelFunc
}

func (d lateCancelDriver) Adapt(tx *sql.Tx) Transaction {
	return lateCancelTransaction{d.Driver.Adapt(tx), d.cancel}
}

type lateCancelTransaction struct {
	Transaction
	cancel context.CancelFunc
}

func (t lateCancelTransaction) Commit(ctx context.Context) error {
	t.cancel()
	return t.Transaction.Commit(ctx)
}

// If the context ends between the guard's check and Commit, database/sql rolls
// back and never sends COMMIT.
func TestCommit_RacingCancelIsDefinite(t *testing.T) {
	f, g := fakeGuard(t, Config{})
	f.before = failOn(commit, errors.New("sent"))
	ctx, cancel := context.WithCancel(t.Context())
	g.driver = lateCancelDriver{g.driver, cancel}
	err := g.transaction(ctx, sql.LevelDefault, func(tx *sql.Tx, _ Conn, _ string) error { return tx.Rollback() })
	require.ErrorIs(t, err, sql.ErrTxDone)
	require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	require.NotErrorIs(t, err, ErrTxDone)
}

// A goroutine leaked by the write function may commit after the guard's last
// statement.
func TestCommit_ByLeakedGoroutineIsUnknown(t *testing.T) {
	_, g := fakeGuard(t, Config{})
	err := g.transaction(context.Background(), sql.LevelDefault, func(tx *sql.Tx, _ Conn, _ string) error { return tx.Commit() })
	require.ErrorIs(t, err, token.ErrUnknownOutcome)
	require.ErrorIs(t, err, ErrTxDone)
}

func TestDialect_Retryable(t *testing.T) {
	for name, tc := range map[string]struct {
		d         database
		err       error
		retryable bool
	}{
		"serialization failure": {postgres{}, stateError("40001"), true},
		"deadlock":              {postgres{}, stateError("40P01"), true},
		"wrapped":               {postgres{}, fmt.Errorf("fn: %w", stateError("40001")), true},
		"completion unknown":    {postgres{}, stateError("40003"), false},
		"lock timeout":          {postgres{}, stateError("55P03"), false},
		"unique violation":      {postgres{}, stateError("23505"), false},
		"SQLite error":          {postgres{}, codeError(5), false},
		"no state":              {postgres{}, errors.New("40001"), false},
		"busy":                  {sqlite{}, codeError(5), true},
		"busy snapshot":         {sqlite{}, codeError(517), true},
		"busy recovery":         {sqlite{}, codeError(261), true},
		"locked":                {sqlite{}, codeError(6), true},
		"locked shared cache":   {sqlite{}, fmt.Errorf("fn: %w", codeError(262)), true},
		"constraint":            {sqlite{}, codeError(19), false},
		"interrupted":           {sqlite{}, codeError(9), false},
		"full":                  {sqlite{}, codeError(13), false},
		"I/O error of a lock":   {sqlite{}, codeError(3850), false},
		"PostgreSQL error":      {sqlite{}, stateError("40001"), false},
		"no code":               {sqlite{}, errors.New("busy"), false},
	} {
		require.Equal(t, tc.retryable, tc.d.retryable(tc.err), name)
	}
}

func TestDialect_NotCommitted(t *testing.T) {
	for err, notCommitted := range map[error]bool{
		stateError("40001"): true, stateError("40P01"): true, stateError("40002"): true, stateError("40003"): false,
		stateError("23503"): true, stateError("P0001"): true, stateError("22012"): true, stateError("44000"): true,
		stateError("08006"): false, stateError("53100"): false, stateError("57014"): false, stateError("58030"): false,
		stateError("XX001"): false, stateError(""): false, stateError("4000"): false, stateError("400010"): false,
	} {
		require.Equal(t, notCommitted, postgres{}.notCommitted(err), err.Error())
	}
	for err, notCommitted := range map[error]bool{
		codeError(5): true, codeError(517): true, codeError(6): true, codeError(19): true, codeError(787): true,
		codeError(10): false, codeError(1034): false, codeError(13): false, codeError(1): false, codeError(0): false,
	} {
		require.Equal(t, notCommitted, sqlite{}.notCommitted(err), err.Error())
	}
}

func TestRetry(t *testing.T) {
	t.Run("conflict at any statement", func(t *testing.T) {
		for _, statement := range []string{begin, postgresRaise, postgresQueries.lockReceipt, userWrites, postgresCheckMark, commit} {
			f, g := fakeGuard(t, Config{})
			conflicts, pauses := 0, []int(nil)
			f.before = func(s string) error {
				if s == statement && conflicts < 3 {
					conflicts++
					return stateError("40001")
				}
				return nil
			}
			g.backoff = func(_ context.Context, n int) error {
				pauses = append(pauses, n)
				return nil
			}
			receipt, err := g.DoWithReceipt(context.Background(), write(5, "export"), writes("text", "value"))
			require.NoError(t, err, statement)
			require.Equal(t, token.Receipt{Token: 5, Value: []byte("value")}, receipt, statement)
			require.Equal(t, []int{1, 2, 3}, pauses, statement)
			require.Equal(t, []string{"text"}, f.committed.data, "%s", statement)
		}
	})
	t.Run("MaxAttempts", func(t *testing.T) {
		for set, want := range map[int]int{0: 20, 1: 1, 3: 3} {
			f, g := fakeGuard(t, Config{MaxAttempts: set})
			attempts := 0
			f.before = func(s string) error {
				if s == begin {
					attempts++
				}
				return failOn(commit, stateError("40P01"))(s)
			}
			_, err := g.DoWithReceipt(context.Background(), write(5, "export"), writes("text", ""))
			require.ErrorIs(t, err, ErrContended)
			require.ErrorIs(t, err, stateError("40P01"))
			require.NotErrorIs(t, err, token.ErrUnknownOutcome)
			require.Equal(t, want, attempts)
			require.Empty(t, f.committed.fences)
		}
	})
	t.Run("Accept and Highest", func(t *testing.T) {
		f, g := fakeGuard(t, Config{})
		f.before = failNth(2, stateError("40001"))
		require.NoError(t, g.Accept(context.Background(), write(5, "")))
		f.before = failNth(1, stateError("40001"))
		highest, err := g.Highest(context.Background(), "document")
		require.NoError(t, err)
		require.Equal(t, token.Token(5), highest)
	})
	t.Run("stale token is not retried", func(t *testing.T) {
		f, g := fakeGuard(t, Config{})
		require.NoError(t, g.Accept(context.Background(), write(5, "")))
		locks := 0
		f.before = func(s string) error {
			if s == postgresRaise {
				locks++
			}
			return nil
		}
		_, err := g.DoWithReceipt(context.Background(), write(4, "export"), writes("text", ""))
		require.Equal(t, &token.StaleError{Resource: "document", Given: 4, Highest: 5}, err)
		require.Equal(t, 1, locks)
	})
	t.Run("cancel during backoff", func(t *testing.T) {
		f, g := fakeGuard(t, Config{})
		f.before = failOn(commit, stateError("40001"))
		ctx, cancel := context.WithCancelCause(context.Background())
		lost := errors.New("lease lost")
		g.backoff = func(ctx context.Context, n int) error {
			cancel(lost)
			return guard.Backoff(ctx, n)
		}
		_, err := g.DoWithReceipt(ctx, write(5, ""), writes("text", ""))
		for _, want := range []error{context.Canceled, lost, stateError("40001")} {
			require.ErrorIs(t, err, want)
		}
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	})
}
