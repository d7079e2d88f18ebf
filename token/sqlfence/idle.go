package sqlfence

import (
	"context"
	"errors"
	"fmt"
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
// 3. A statement that has waited for half the timeout does not get the fence. Suppose that a holder
// pauses while one of its transactions has the fence and seven wait for it. The server ends the
// first after one timeout, and gives the fence to the second, which becomes idle only now. The
// successor would wait for eight timeouts. With the rule, the seven statements fail, and only a
// process that runs sends its statement again. The wait is at most one and a half timeouts.
//
// A statement can fail without ending the caller's transaction only after a savepoint, which costs
// two round trips. To avoid those when there is no wait, each fence has an advisory lock, which
// postgresRaise tries before it locks the row. Only if that fails does waitForFence run.
//
// lock_timeout cannot replace rule 3. It would also apply to the application's statements, and it
// starts again whenever the row passes to another transaction.

const (
	postgresIdleSetting = `current_setting('idle_in_transaction_session_timeout')`

	// postgresSetIdleTimeout implements rule 1 for a default of $1, such as '30000ms'. It returns
	// the timeout that it has set.
	postgresSetIdleTimeout = `set_config('idle_in_transaction_session_timeout', CASE
WHEN current_setting('palisade.idle_timeout', true) <> '' THEN current_setting('palisade.idle_timeout')
WHEN ` + postgresIdleSetting + `::interval BETWEEN '1ms' AND $1::text::interval THEN ` + postgresIdleSetting + `
ELSE $1::text END, true)`

	// postgresSetTimeouts implements rules 1 and 2 until the transaction ends, and is never null.
	// CASE fixes the order of evaluation. A server on another system than Linux lacks
	// tcp_user_timeout, and would log each attempt to set it.
	postgresSetTimeouts = `CASE WHEN ` + postgresSetIdleTimeout + ` = '0' THEN ''
WHEN version() NOT LIKE '%linux%' THEN ''
WHEN (current_setting('tcp_user_timeout') || 'ms')::interval BETWEEN '1ms' AND ` + postgresIdleSetting + `::interval THEN ''
ELSE set_config('tcp_user_timeout', ` + postgresIdleSetting + `, true) END`

	// postgresFenceSeed is the seed with which a resource is hashed to the key of its advisory
	// lock. Advisory locks belong to the whole database, so the table's ID keeps two schemas apart.
	postgresFenceSeed = `'palisade_fence'::regclass::oid::bigint`

	// postgresWaitForFence takes the advisory lock of resource $1, and then fails if rule 3 says
	// so. SQL has no function that raises an error, so it casts a message to an integer.
	postgresWaitForFence = `SELECT (CASE
WHEN clock_timestamp() - statement_timestamp() > nullif(` + postgresIdleSetting + `, '0')::interval / 2
THEN 'sqlfence: long wait for a fence; the client will try again' END)::integer
FROM pg_advisory_xact_lock(hashtextextended($1, ` + postgresFenceSeed + `))`
)

// waitForFence blocks until tx has the advisory lock of the resource's fence. It implements rule 3.
func waitForFence(ctx context.Context, tx Conn, resource string) error {
	if err := execAll(ctx, tx, `SAVEPOINT palisade_wait`); err != nil {
		return err
	}
	for {
		_, err := queryRow(ctx, tx, postgresWaitForFence, []any{resource}, new(any))
		if err == nil {
			return execAll(ctx, tx, `RELEASE palisade_wait`)
		}
		if sqlState(err) != postgresInvalidText {
			return err
		}
		if err := execAll(ctx, tx, `ROLLBACK TO palisade_wait`); err != nil {
			return err
		}
	}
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
		`see "A new holder cannot write" in docs/runbooks.md)`, err)
}
