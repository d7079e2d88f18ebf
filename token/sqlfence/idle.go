package sqlfence

import (
	"context"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// A holder that pauses inside a transaction keeps its row locks, and thereby blocks its successor.
// Only the server can end that transaction. On PostgreSQL, three rules make it do so. They limit
// the successor's wait; the fence is safe without them.
//
// 1. A fenced transaction has an idle timeout. It replaces a longer one, because some hosted
// servers set a day by default. A statement cannot cheaply tell that default from a developer's
// request for more time, so the request is a setting of its own, palisade.idle_timeout.
//
// 2. The same timeout applies to unread results. Suppose that the holder pauses while it reads a
// large result. The socket's buffers fill, and the server blocks in a write. The session is then
// active, not idle, so only tcp_user_timeout ends it.
//
// 3. A statement that gets the fence after waiting over half the timeout fails, which releases the
// fence. Suppose that a holder pauses while one of its transactions has the fence and seven wait
// for it. The server ends the first after one timeout, and gives the fence to the second, which
// becomes idle only now. The successor would wait for eight timeouts. With the rule, the seven
// statements fail, and only a process that runs sends its statement again.
//
// The second statement is exempt. Suppose that the old holder still runs long transactions. Its
// successor would fail after each, and lose its turn to a transaction that began to wait later.
//
// A statement can fail without ending the caller's transaction only after a savepoint, which costs
// two round trips. To avoid those when there is no wait, each fence has an advisory lock, which
// postgresRaise tries before it locks the row. Only if that fails does waitAndRaise run.
//
// Timeouts still add up if the paused transactions are in their second wait, or if they wait for
// each other on several keys or on the application's rows. Only lock_timeout covers those cases. It
// also fails statements of a healthy program, so the guide asks the user to set it.

const (
	postgresIdleSetting = `current_setting('idle_in_transaction_session_timeout')`

	// postgresSetIdleTimeout implements rule 1 for a default of $1, such as '30000ms'. It returns
	// the timeout that it has set.
	postgresSetIdleTimeout = `set_config('idle_in_transaction_session_timeout', coalesce(
nullif(current_setting('palisade.idle_timeout', true), ''),
CASE WHEN nullif(` + postgresIdleSetting + `, '0')::interval < $1::text::interval THEN ` + postgresIdleSetting + ` END,
$1::text), true)`

	// postgresSetTimeouts implements rules 1 and 2 until the transaction ends, and is never null.
	// A server on another system than Linux lacks tcp_user_timeout, and would log each attempt to
	// set it. There, the expression sets the idle timeout twice instead.
	postgresSetTimeouts = `set_config(
CASE WHEN version() LIKE '%linux%' THEN 'tcp_user_timeout' ELSE 'idle_in_transaction_session_timeout' END,
` + postgresSetIdleTimeout + `, true)`

	// postgresFenceSeed is the seed with which a resource is hashed to the key of its advisory
	// lock. Advisory locks belong to the whole database, so the table's ID keeps two schemas apart.
	postgresFenceSeed = `'palisade_fence'::regclass::oid::bigint`

	// postgresWaitAndRaise is like postgresRaise for resource $1 and token $2, but waits for the
	// advisory lock, and then applies rule 3 if $3 is true. SQL has no function that raises an
	// error, so it casts a message to an integer.
	//
	// The wait and the raise are one statement. At repeatable read, most waiters get a conflict,
	// and each would otherwise keep the lock for a round trip before it fails.
	postgresWaitAndRaise = `INSERT INTO palisade_fence AS f (resource, token) SELECT $1::text, $2::bigint
FROM pg_advisory_xact_lock(hashtextextended($1, ` + postgresFenceSeed + `))
WHERE (CASE WHEN $3::boolean
AND clock_timestamp() - statement_timestamp() > nullif(` + postgresIdleSetting + `, '0')::interval / 2
THEN 'sqlfence: long wait for a fence; the client will try again' END)::integer IS NULL
` + postgresRaiseExisting
)

// waitAndRaise runs postgresWaitAndRaise, a second time if rule 3 fails it, and scans its row into
// dest.
func waitAndRaise(ctx context.Context, tx Conn, w token.Write, dest ...any) (raised bool, err error) {
	attempt := func(failAfterLongWait bool) (bool, error) {
		return queryRow(ctx, tx, postgresWaitAndRaise, []any{w.Resource, int64(w.Token), failAfterLongWait}, dest...)
	}
	if err := execAll(ctx, tx, `SAVEPOINT palisade_wait`); err != nil {
		return false, err
	}
	raised, err = attempt(true)
	if sqlState(err) == postgresInvalidText {
		if err := execAll(ctx, tx, `ROLLBACK TO palisade_wait`); err != nil {
			return false, err
		}
		raised, err = attempt(false)
	}
	if err != nil {
		return false, err
	}
	return raised, execAll(ctx, tx, `RELEASE palisade_wait`)
}

// errLockTimeout is the conflict of one of the guard's own statements that reached PostgreSQL's
// lock_timeout. The same error from a statement of the application is not a conflict, because that
// statement may have used NOWAIT.
var errLockTimeout = errors.New("another transaction holds the row")

// wrapLockTimeout adds errLockTimeout to the error of one of the guard's statements, if it applies.
func wrapLockTimeout(err error) error {
	if sqlState(err) == postgresLockNotAvailable {
		return fmt.Errorf("%w: %w", errLockTimeout, err)
	}
	return err
}

// withBlockedHint adds the likely causes to the error of a fenced transaction that has timed out.
func withBlockedHint(err error) error {
	timedOut := errors.Is(err, context.DeadlineExceeded) ||
		sqlState(err) == postgresLockNotAvailable ||
		sqlState(err) == postgresQueryCanceled ||
		mysqlNumber(err) == mysqlLockWaitTimeout ||
		sqlite{}.retryable(err)
	if !timedOut {
		return err
	}
	return fmt.Errorf(`%w (an open transaction of the previous holder, or another one of this lease, may be blocking this one; `+
		`see "A new holder cannot write" in docs/runbooks/application.md)`, err)
}
