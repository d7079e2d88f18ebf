package guard

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"time"

	"github.com/palisade-go/palisade/token"
)

// ErrCorrupt is exported by sqlfence.
var ErrCorrupt = errors.New("sqlfence: corrupt row")

// The PostgreSQL statements that lock and raise a fence.
//
// If FOR UPDATE has to wait for a writer, it then returns the new row at read
// committed and fails with a serialization failure (SQLSTATE 40001) at higher
// isolation levels. It never returns an old fence.
//
// The locking statements also return the transaction ID for PostgresRaise to check, and
// set a transaction-local idle timeout unless one is already set.
const (
	PostgresLock = `SELECT token, txid_current(), ` + postgresSetTimeout + `
FROM palisade_fence WHERE resource = $2 FOR UPDATE`
	PostgresCreate = `INSERT INTO palisade_fence (resource, token) VALUES ($2, $3)
ON CONFLICT (resource) DO NOTHING RETURNING txid_current(), ` + postgresSetTimeout
	postgresSetTimeout = `CASE WHEN current_setting('idle_in_transaction_session_timeout') = '0'
THEN set_config('idle_in_transaction_session_timeout', $1, true) END`
	PostgresRaise = `UPDATE palisade_fence SET token = greatest(token, $2)
WHERE resource = $1 AND txid_current_if_assigned() = $3`
)

// LockPostgres locks the resource's fence row, creating it if necessary. It
// returns the fence, which is zero for a new row, and the transaction ID. It loops
// only if another transaction creates or deletes the row between two statements.
func LockPostgres[Row interface{ Scan(...any) error }](
	ctx context.Context, queryRow func(context.Context, string, ...any) Row, w token.Write, idleTimeout time.Duration,
) (highest token.Token, transaction int64, err error) {
	milliseconds := strconv.FormatInt(idleTimeout.Milliseconds(), 10)
	for {
		var column, limit any
		err := queryRow(ctx, PostgresLock, milliseconds, w.Resource).Scan(&column, &transaction, &limit)
		if err == nil {
			highest, err = ReadToken("fence", w.Resource, column)
			return highest, transaction, err
		}
		if !errors.Is(err, sql.ErrNoRows) {
			return 0, 0, fmt.Errorf("sqlfence: lock fence: %w", err)
		}
		err = queryRow(ctx, PostgresCreate, milliseconds, w.Resource, int64(w.Token)).Scan(&transaction, &limit)
		if err == nil {
			return 0, transaction, nil
		}
		if !errors.Is(err, sql.ErrNoRows) {
			return 0, 0, fmt.Errorf("sqlfence: create fence: %w", err)
		}
	}
}

// ReadToken decodes a stored token. Its error does not wrap token.ErrInvalid,
// which would blame the caller's arguments.
func ReadToken(source, resource string, column any) (token.Token, error) {
	var t token.Token
	if err := t.Scan(column); err != nil {
		return 0, fmt.Errorf("%w: %s of resource %q: %v", ErrCorrupt, source, resource, err)
	}
	if t.IsZero() {
		return 0, fmt.Errorf("%w: %s of resource %q: zero token", ErrCorrupt, source, resource)
	}
	return t, nil
}

// Cause is like context.Cause, but its result never matches token.ErrStale.
//
// Suppose that two writes run in an errgroup. The first is stale, which cancels the second during its
// commit. If the second's error matched ErrStale, its caller would conclude that it was not applied.
func Cause(ctx context.Context) error {
	cause := context.Cause(ctx)
	if errors.Is(cause, token.ErrStale) {
		return errors.New(cause.Error())
	}
	return cause
}

// WithContextError adds ctx.Err() and its cause to err if ctx is done, because
// drivers report cancellation inconsistently.
func WithContextError(ctx context.Context, err error) error {
	ctxErr := ctx.Err()
	if err == nil || ctxErr == nil || errors.Is(err, token.ErrStale) {
		return err
	}
	if cause := Cause(ctx); !errors.Is(err, cause) {
		err = fmt.Errorf("%w: %w", cause, err)
	}
	if !errors.Is(err, ctxErr) {
		err = fmt.Errorf("%w: %w", ctxErr, err)
	}
	return err
}

// missingTable matches the messages of SQLite, MySQL and PostgreSQL. It checks the
// name, because an error code would also match the application's tables.
var missingTable = regexp.MustCompile(
	`no such table: palisade_|palisade_\w+' doesn't exist|relation "palisade_\w+" does not exist`)

// WithMigrateHint adds the remedy to an error about a missing sqlfence table.
func WithMigrateHint(err error) error {
	if err == nil || !missingTable.MatchString(err.Error()) {
		return err
	}
	return fmt.Errorf("%w; call sqlfence.Migrate to create the tables", err)
}
