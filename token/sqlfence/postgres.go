package sqlfence

import (
	"context"
	"database/sql"
	_ "embed" // the schema
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/palisade-go/palisade/token"
)

type postgres struct {
	idleTimeout time.Duration
}

//go:embed schema/postgresql.sql
var postgresSchema string

var postgresQueries = func() *queries {
	// The advisory lock of the registration of resource $1; see rule 4 in concurrent.go. Advisory
	// locks belong to the whole database, so the table's ID keeps those of two schemas apart.
	const advisoryKey = `hashtextextended($1, 'palisade_registration'::regclass::oid::bigint)`
	s := syntax{
		numbered:   true,
		now:        `clock_timestamp()`,
		ago:        `statement_timestamp() - ?::bigint * interval '1 millisecond'`,
		skipLocked: ` FOR UPDATE SKIP LOCKED`,

		fromReceipt: standardFromReceipt,
		toReceipt:   standardToReceipt,
	}
	q := newQueries(s)
	q.schema = postgresSchema
	q.exists = `SELECT to_regclass('palisade_schema') IS NOT NULL`
	q.findColumn = `SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass('palisade_operation') AND attname = $1`
	q.hashType = `bytea`
	// The key is the ASCII string "palisade" read as an integer.
	q.lockMigrations = `SELECT pg_advisory_xact_lock(8097872805151990885)`
	// For IN with a subquery, PostgreSQL scans the table. The condition is repeated because ctid is
	// not unique in a partitioned table.
	q.deleteReceipts = `DELETE FROM palisade_operation
WHERE ctid = ANY (ARRAY(` + s.bind(s.lockOldReceipts(`ctid`)) + `)) AND ` + s.bind(s.oldReceipts())
	q.lockRegistration = `SELECT 1 FROM palisade_registration
WHERE resource = $1 AND token = $2 AND pg_try_advisory_xact_lock_shared(` + advisoryKey + `) FOR SHARE`
	q.unregister = slices.Insert(q.unregister, 0, `SELECT pg_advisory_xact_lock(`+advisoryKey+`)`)
	return q
}()

const (
	// postgresTables names the schemas in which the session finds the guard's tables, as in "public
	// of database shop", or is empty. The IDs of the tables would change when a backup is restored.
	postgresTables = `(SELECT coalesce(string_agg(DISTINCT t.schema, ', ') || ' of database ' || current_database(), '')
FROM unnest(ARRAY['palisade_fence', 'palisade_floor', 'palisade_operation', 'palisade_registration']) AS name,
pg_identify_object('pg_class'::regclass, to_regclass(name), 0) AS t)`

	// postgresMark also stores the idle timeout in palisade.idle_timeout. If the write function
	// then calls Fence for a second lease, that call does not replace Config.IdleTimeout by the
	// default.
	postgresMark = `SELECT txid_current()::text, ` + postgresTables + `,
set_config('palisade.idle_timeout', ` + postgresIdleSetting + `, true)
WHERE ` + postgresSetTimeouts + ` IS NOT NULL`
	postgresCheckMark = `SELECT ` + postgresTables + ` WHERE txid_current_if_assigned()::text = $1`

	// postgresRaise never returns an old fence. If it has to wait for a writer, it then updates the
	// new row at read committed, and fails with SQLSTATE 40001 at higher isolation levels.
	//
	// It updates the row even if the token is unchanged. Suppose that two transactions with the
	// same token run at repeatable read. The second takes its snapshot and waits for the first
	// one's row lock. If the first only locked the row, the second would continue with a snapshot
	// that lacks the first one's writes. Because the row was updated, the second fails, and is
	// retried.
	//
	// It must not search palisade_fence with a SELECT or an UPDATE. At serializable, those take a
	// predicate lock on a page of the index, which conflicts with inserts of neighboring keys.
	//
	// It returns no row if another transaction has the fence's advisory lock; see idle.go. The wait
	// that follows needs the timeouts too. CASE sets them first, whereas AND has no fixed order.
	postgresRaise = `INSERT INTO palisade_fence AS f (resource, token) SELECT $2::text, $3::bigint
WHERE CASE WHEN ` + postgresSetTimeouts + ` IS NOT NULL
THEN pg_try_advisory_xact_lock(hashtextextended($2, ` + postgresFenceSeed + `)) END
` + postgresRaiseExisting
	postgresRaiseExisting = `ON CONFLICT (resource) DO UPDATE
SET previous = coalesce(f.token, 0), token = greatest(f.token, excluded.token), at = excluded.at
RETURNING previous, registered`
	// postgresLockFloor is a statement of its own, because a subquery slows postgresRaise even when
	// it does not run.
	postgresLockFloor = `SELECT token FROM palisade_floor WHERE bucket = $1 FOR SHARE`
)

func (postgres) queries() *queries { return postgresQueries }

func (postgres) checkServer(context.Context, Conn) error { return nil }

func (p postgres) raise(ctx context.Context, tx Conn, w token.Write) (fence, error) {
	var column any
	var registered int64
	args := []any{p.idleSetting(), w.Resource, int64(w.Token)}
	raised, err := queryRow(ctx, tx, postgresRaise, args, &column, &registered)
	if err == nil && !raised {
		raised, err = waitAndRaise(ctx, tx, w, &column, &registered)
	}
	if err != nil {
		return fence{}, err
	}
	if !raised {
		return fence{}, fmt.Errorf("%w: palisade_fence ignored a write; remove its triggers", ErrCorrupt)
	}
	hasRow := column != nil
	var floor sql.Null[int64]
	if !hasRow {
		if _, err := queryRow(ctx, tx, postgresLockFloor, []any{bucketOf(w.Resource)}, &floor); err != nil {
			return fence{}, err
		}
	}
	previous, err := decodeFence(w.Resource, hasRow, column, floor)
	previous.registered = token.Token(registered)
	return previous, err
}

// idleSetting returns the idle timeout in a form that is valid as a setting and as an interval.
func (p postgres) idleSetting() string {
	return strconv.FormatInt(p.idleTimeout.Milliseconds(), 10) + "ms"
}

func (p postgres) mark(ctx context.Context, tx Conn) (id, tables string, err error) {
	_, err = queryRow(ctx, tx, postgresMark, []any{p.idleSetting()}, &id, &tables, new(any))
	return id, tables, err
}

func (postgres) checkMark(ctx context.Context, tx Conn, id string) (tables string, err error) {
	same, err := queryRow(ctx, tx, postgresCheckMark, []any{id}, &tables)
	if err == nil && !same {
		return "", ErrTxDone
	}
	return tables, err
}

// checkActive needs no statement, because PostgreSQL never leaves a transaction by itself. After an
// error, it rejects all statements until the client rolls back.
func (postgres) checkActive(context.Context, Conn) error { return nil }

// readsLatest is false on YugabyteDB, whose version contains -YB-. Unless a flag of the server is
// set, it reports read committed, but gives the whole transaction one snapshot.
func (postgres) readsLatest(ctx context.Context, tx Conn) (bool, error) {
	const query = `SELECT 1 WHERE current_setting('transaction_isolation') = 'read committed'
AND version() NOT LIKE '%-YB-%'`
	return queryRow(ctx, tx, query, nil, new(int))
}

// restart keeps the schema and the role, which the application may have chosen with SET LOCAL. If a
// statement has failed, PostgreSQL has discarded those already, and the session's settings apply.
func (postgres) restart(ctx context.Context, tx Conn) error {
	var path, role string
	const readSettings = `SELECT current_setting('search_path'), current_setting('role')`
	known, err := queryRow(ctx, tx, readSettings, nil, &path, &role)
	if err != nil && sqlState(err) != postgresInFailedTransaction {
		return err
	}
	// AND CHAIN keeps the session behind a pooler, and never leaves it in autocommit mode.
	err = execAll(ctx, tx, `ROLLBACK AND CHAIN`, `SET TRANSACTION ISOLATION LEVEL READ COMMITTED`)
	if err != nil || !known {
		return err
	}
	const setLocal = `SELECT set_config('search_path', $1, true), set_config('role', $2, true)`
	_, err = tx.Exec(ctx, setLocal, path, role)
	return err
}

// postgresAlter runs an ALTER TABLE statement, which waits half a second for the table's lock.
//
// PostgreSQL cancels an autovacuum only for a statement that has waited for deadlock_timeout, which
// is one second by default. So a long autovacuum would outlast every attempt. After a timeout, the
// block therefore waits longer for the lock that a vacuum holds, which delays no writer. It keeps
// that lock, so that no vacuum can start, and runs the statement again.
//
// If no session holds that lock, the block fails after the first timeout. Each run of the statement
// delays writers, and with two runs in each attempt, a few processes would delay them constantly.
const postgresAlter = `DO $$ BEGIN
	SET LOCAL lock_timeout = '500ms';
	%[1]s;
EXCEPTION WHEN lock_not_available THEN
	IF NOT EXISTS (
		SELECT FROM pg_locks
		WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND relation = 'palisade_operation'::regclass AND mode = 'ShareUpdateExclusiveLock' AND granted
	) THEN
		RAISE;
	END IF;
	PERFORM set_config('lock_timeout', (setting::bigint + 500)::text, true) FROM pg_settings WHERE name = 'deadlock_timeout';
	LOCK TABLE palisade_operation IN SHARE UPDATE EXCLUSIVE MODE;
	SET LOCAL lock_timeout = '500ms';
	%[1]s;
END $$`

// alterTable sends one statement, so that a process that pauses cannot keep the table locked.
func (postgres) alterTable(ctx context.Context, db *sql.DB, statement string) error {
	_, err := db.ExecContext(ctx, fmt.Sprintf(postgresAlter, statement))
	if sqlState(err) == postgresQueryCanceled { // the session's statement_timeout ended the waits
		return fmt.Errorf("%w: %w", errLockTimeout, err)
	}
	return wrapLockTimeout(err)
}

// SQLSTATE codes.
const (
	postgresInvalidText          = "22P02"
	postgresInFailedTransaction  = "25P02"
	postgresSerializationFailure = "40001"
	postgresDeadlock             = "40P01"
	postgresLockNotAvailable     = "55P03"
	postgresQueryCanceled        = "57014"
)

// sqlStater is implemented by the errors of pgx and lib/pq.
type sqlStater interface{ SQLState() string }

func sqlState(err error) string {
	var stater sqlStater
	if errors.As(err, &stater) {
		return stater.SQLState()
	}
	return ""
}

func (postgres) retryable(err error) bool {
	state := sqlState(err)
	return state == postgresSerializationFailure || state == postgresDeadlock || errors.Is(err, errLockTimeout)
}

// notCommitted matches the error classes raised by deferred constraints, triggers and transaction
// conflicts. Other errors, such as a shutdown, can arrive after the commit has succeeded.
func (postgres) notCommitted(err error) bool {
	const completionUnknown = "40003" // statement_completion_unknown
	state := sqlState(err)
	return len(state) == 5 && state != completionUnknown &&
		slices.Contains([]string{"22", "23", "40", "44", "P0"}, state[:2])
}
