package sqlfence

import (
	"database/sql"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/token"
)

var (
	// ErrContended reports that every attempt conflicted with another transaction.
	// Nothing was written, and the call may be retried.
	ErrContended = errors.New("sqlfence: contended")
	// ErrCorrupt reports an invalid token in the guard's tables. Nothing was
	// written.
	ErrCorrupt = errors.New("sqlfence: corrupt row")
	// ErrTxDone reports that the write function ended the guard's transaction, or
	// ignored an error that ended it. The guard did not raise the fence or record a
	// receipt, but anything the function committed remains.
	ErrTxDone = errors.New("sqlfence: transaction ended by write function")
	// ErrNotWritten is returned by [RequireRowsAffected] if no row changed.
	ErrNotWritten = errors.New("sqlfence: not written")
	// ErrSchema reports that the tables are newer than [SchemaVersion].
	ErrSchema = errors.New("sqlfence: unsupported schema")
)

// readToken decodes a stored token. Its error does not wrap token.ErrInvalid,
// which would blame the caller's arguments.
func readToken(source, resource string, column any) (token.Token, error) {
	var t token.Token
	if err := t.Scan(column); err != nil {
		return 0, fmt.Errorf("%w: %s of resource %q: %v", ErrCorrupt, source, resource, err)
	}
	if t.IsZero() {
		return 0, fmt.Errorf("%w: %s of resource %q: zero token", ErrCorrupt, source, resource)
	}
	return t, nil
}

// checkRaised verifies that the update of the fence changed exactly one row.
func checkRaised(result sql.Result) error {
	rows, err := result.RowsAffected()
	if err != nil {
		return fmt.Errorf("sqlfence: raise fence: %w", err)
	}
	if rows != 1 {
		return fmt.Errorf("%w: fence row not updated", ErrTxDone)
	}
	return nil
}

// wrapTxDone adds ErrTxDone to an error that wraps sql.ErrTxDone.
func wrapTxDone(err error) error {
	if errors.Is(err, sql.ErrTxDone) {
		return fmt.Errorf("%w: %w", ErrTxDone, err)
	}
	return err
}

// RequireRowsAffected returns err if it is non-nil, and [ErrNotWritten] if the
// statement changed no rows. It supports fencing a single row without a [Guard],
// by storing the fence in that row:
//
//	UPDATE t SET v = $2, last_fence = $3 WHERE id = $1 AND last_fence <= $3
//
// ErrNotWritten then means that the token is stale or the row does not exist.
// If the driver reports no row count, the error is [token.ErrUnknownOutcome].
//
// This is safe at read committed and above, provided that every statement that
// writes the row has the condition. A separate SELECT is not enough. A statement
// that targets several rows may update only some and still succeed.
//
// The caller must retry serialization failures. After a connection error the
// outcome is unknown, so retry only if the statement is idempotent.
func RequireRowsAffected(result sql.Result, err error) error {
	if err != nil {
		return err
	}
	if result == nil {
		return fmt.Errorf("%w: nil result", ErrNotWritten)
	}
	rows, err := result.RowsAffected()
	if err != nil {
		return fmt.Errorf("%w: row count unavailable: %w", token.ErrUnknownOutcome, err)
	}
	if rows < 1 {
		return fmt.Errorf("%w: stale token or missing row", ErrNotWritten)
	}
	return nil
}
