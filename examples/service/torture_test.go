//go:build unix

package main

import (
	"context"
	cryptorand "crypto/rand"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/token/sqlfence/pgxfence"
	"github.com/palisade-go/palisade/transport"
)

var tortureTime = flag.Duration("time", time.Minute, "how long TestFenceTorture injects faults for each database")

const (
	// writerVariable makes the test binary run a writer. Its value is the member's address.
	writerVariable = "RUN_WRITER"
	// mysqlVariable is the DSN of a writer that uses MySQL. Otherwise it uses DATABASE_URL.
	mysqlVariable = "WRITER_MYSQL"

	writerProcesses   = 4
	leaderWorkers     = 4
	orderWorkers      = 3
	writerConnections = leaderWorkers + orderWorkers + 1

	// During a long pause, a writer's leases expire, the server ends its transactions, a successor
	// writes, and the successor's fence is pruned. A shorter pause ends between two of those steps.
	writerTTL   = time.Second
	idleTimeout = 3 * time.Second
	pruneAge    = 300 * time.Millisecond
	maxPause    = 7 * time.Second

	// maxSuccessorWait is what docs/guides/sql.md promises.
	maxSuccessorWait = 2 * idleTimeout
)

// Each write adds a row to history. Writes share no row, so only the guard orders them.
const historySchema = `
CREATE TABLE history (
	id varchar(64) PRIMARY KEY,
	resource varchar(64),
	token bigint,
	idempotency_key varchar(64),
	inherited bigint, -- how many writes of earlier holders this write saw
	turn bigint       -- for an exclusive write, one more than the last turn of its lease that it saw
);
CREATE INDEX history_order ON history (resource, token, turn)`

// These statements are formats, because the databases have different placeholders. They are
// separate, because on MySQL, a query inside an INSERT would not use the transaction's snapshot.
const (
	// readHistory reads only the rows of the previous holder, which has counted those before it.
	readHistory = `SELECT
	(SELECT coalesce(max(inherited), 0) + count(*) FROM history WHERE resource = '%[1]s'
		AND token = (SELECT max(token) FROM history WHERE resource = '%[1]s' AND token < %[2]d)),
	CASE WHEN %[3]t THEN (SELECT coalesce(max(turn), 0) + 1 FROM history WHERE resource = '%[1]s' AND token = %[2]d) ELSE 0 END`
	insertHistory = `INSERT INTO history VALUES ('%s', '%s', %d, nullif('%s', ''), %d, nullif(%d, 0))`
)

// A writer prints a line for each of these events, followed by a colon and the ID of the write, if
// any.
const (
	eventWritten         = "written"
	eventReplayed        = "replayed"
	eventFailed          = "failed"
	eventStale           = "stale"
	eventRejectedByFence = "lost lease rejected by a fence"
	eventRejectedByFloor = "lost lease rejected by a floor"
	eventPruned          = "pruned"
)

// TestFenceTorture pauses and kills processes that write to a database under real leases, with
// every form of fenced transaction, at every isolation level, while they prune fences. It does not
// run the service. It is here because the guards' own modules must not import package coordinator.
func TestFenceTorture(t *testing.T) {
	testutil.Nightly(t)
	t.Run("PostgreSQL", func(t *testing.T) {
		schema := newDatabase(t)
		dsn := schema.dsn()
		writerDSN := fmt.Sprintf("%s pool_max_conns=%d palisade.idle_timeout=%d", dsn, writerConnections, idleTimeout.Milliseconds())
		torture(t, openDB(t, "pgx", dsn), sqlfence.PostgreSQL, "DATABASE_URL="+writerDSN)
	})
	t.Run("MySQL", func(t *testing.T) {
		config := newMySQLDatabase(t)
		db := openDB(t, "mysql", config.FormatDSN())
		config.Params = map[string]string{ // as in docs/guides/sql.md, but shorter
			"wait_timeout":             fmt.Sprint(idleTimeout.Seconds()),
			"innodb_lock_wait_timeout": fmt.Sprint(idleTimeout.Seconds() / 3),
		}
		torture(t, db, sqlfence.MySQL, mysqlVariable+"="+config.FormatDSN())
	})
}

func openDB(t *testing.T, driver, dsn string) *sql.DB {
	db, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// newMySQLDatabase creates a database that is dropped after the test.
func newMySQLDatabase(t *testing.T) *mysql.Config {
	dsn := os.Getenv("PALISADE_MYSQL")
	if dsn == "" {
		t.Skip("PALISADE_MYSQL is not set")
	}
	config, err := mysql.ParseDSN(dsn)
	require.NoError(t, err)
	config.DBName = "torture_" + strings.ToLower(cryptorand.Text())
	config.MultiStatements = true // for historySchema
	server := openDB(t, "mysql", dsn)
	_, err = server.ExecContext(t.Context(), "CREATE DATABASE "+config.DBName)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := server.ExecContext(context.Background(), "DROP DATABASE "+config.DBName)
		assert.NoError(t, err)
	})
	return config
}

// torture tests the empty database db. The variable writerEnv leads the writers to it.
func torture(t *testing.T, db *sql.DB, dialect sqlfence.Dialect, writerEnv string) {
	random := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	require.NoError(t, sqlfence.Migrate(t.Context(), db, dialect))
	_, err := db.ExecContext(t.Context(), historySchema)
	require.NoError(t, err)

	addrs := testutil.ReserveAddrs(t, 1)
	c, err := member.Open(t.Context(), member.Config{
		Dir: testutil.MemoryTempDir(t), Storage: member.Persistent, Cluster: "torture", Size: 1,
		Seeds: addrs, Listen: addrs[0], TLS: transport.Insecure, ElectionTimeout: writerTTL / 4,
	})
	require.NoError(t, err)
	defer c.Close()
	require.NoError(t, c.WaitAvailable(t.Context()))

	var writers []*process
	for range writerProcesses {
		p := newProcess(t, transport.Insecure, writerVariable+"="+addrs[0], writerEnv)
		p.start()
		writers = append(writers, p)
	}

	events := make(map[string][]string)
	kill := func(p *process) {
		p.signal(syscall.SIGKILL)
		p.wait(exitKilled)
		for line := range strings.Lines(p.output()) {
			if complete, ok := strings.CutSuffix(line, "\n"); ok {
				event, id, _ := strings.Cut(complete, ":")
				events[event] = append(events[event], id)
			}
		}
		require.NoError(t, os.Truncate(p.logFile, 0))
	}
	upTo := func(limit time.Duration) time.Duration { return time.Duration(random.Int64N(int64(limit))) }
	rounds := 0
	var longestWait time.Duration
	for end := time.Now().Add(*tortureTime); time.Now().Before(end); rounds++ {
		order := random.Perm(len(writers))
		paused := writers[order[0]]
		killed := writers[order[1]]
		time.Sleep(upTo(2 * writerTTL))
		paused.signal(syscall.SIGSTOP)
		longestWait = max(longestWait, watchLeaders(t, db, upTo(maxPause)))
		paused.signal(syscall.SIGCONT)
		kill(killed)
		killed.start()
	}
	for _, p := range writers {
		kill(p)
	}
	t.Logf("pauses and kills: %d each", rounds)
	t.Logf("longest wait of a successor: %v, with an idle timeout of %v", longestWait, idleTimeout)
	checkHistory(t, db, events)
}

// watchLeaders waits for the given time, and returns the longest interval in which no leader wrote.
// If that interval exceeds the idle timeout, it waits for its end, so that the end of the pause
// does not hide a wait that is too long.
func watchLeaders(t *testing.T, db *sql.DB, pause time.Duration) (longest time.Duration) {
	const (
		pollInterval = 50 * time.Millisecond
		progress     = `SELECT concat(max(token), ' ', count(*)) FROM history
			WHERE resource = 'leader' AND token = (SELECT max(token) FROM history WHERE resource = 'leader')`
	)
	start := time.Now()
	lastWrite := start
	var last sql.NullString
	for time.Since(start) < pause || time.Since(lastWrite) > idleTimeout {
		var current sql.NullString
		require.NoError(t, db.QueryRowContext(t.Context(), progress).Scan(&current))
		longest = max(longest, time.Since(lastWrite))
		require.Less(t, longest, maxSuccessorWait, "a paused process blocks the leader")
		if current != last {
			last = current
			lastWrite = time.Now()
		}
		time.Sleep(pollInterval)
	}
	return longest
}

// queryStrings returns the set of values in the only column of a query.
func queryStrings(t *testing.T, db *sql.DB, query string) map[string]bool {
	rows, err := db.QueryContext(t.Context(), query)
	require.NoError(t, err)
	defer rows.Close()
	values := make(map[string]bool)
	for rows.Next() {
		var value string
		require.NoError(t, rows.Scan(&value))
		values[value] = true
	}
	require.NoError(t, rows.Err())
	return values
}

func checkHistory(t *testing.T, db *sql.DB, events map[string][]string) {
	assertNone := func(violation, query string) {
		assert.Empty(t, queryStrings(t, db, query+` LIMIT 5`), violation)
	}
	// A stale write commits after a write of its successor, which therefore has not counted it.
	assertNone("a stale write was accepted, or a holder missed a write of its predecessor", `
		SELECT concat_ws(' ', id, resource, token, inherited, want)
		FROM (SELECT history.*, rank() OVER (PARTITION BY resource ORDER BY token) - 1 AS want FROM history) h
		WHERE inherited <> want`)
	assertNone("an exclusive write missed another of its lease", `
		SELECT concat_ws(' ', resource, token, turn) FROM history WHERE turn IS NOT NULL GROUP BY 1 HAVING count(*) > 1`)
	assertNone("an idempotency key was applied twice", `
		SELECT concat_ws(' ', resource, idempotency_key) FROM history WHERE idempotency_key IS NOT NULL GROUP BY 1 HAVING count(*) > 1`)
	applied := queryStrings(t, db, `SELECT id FROM history`)
	for event, want := range map[string]bool{eventWritten: true, eventStale: false, eventReplayed: false} {
		for _, id := range events[event] {
			require.Equal(t, want, applied[id], "whether the %s write %s was applied", event, id)
		}
	}

	for _, event := range []string{eventWritten, eventReplayed, eventStale, eventRejectedByFence, eventRejectedByFloor, eventPruned} {
		t.Logf("%s: %d", event, len(events[event]))
		assert.NotEmpty(t, events[event], "the run has no event %q", event)
	}
	t.Logf("%s: %d", eventFailed, len(events[eventFailed]))
	var takeovers int
	err := db.QueryRowContext(t.Context(), `SELECT count(DISTINCT token) - 1 FROM history WHERE resource = 'leader'`).Scan(&takeovers)
	require.NoError(t, err)
	t.Logf("takeovers of the leader's key: %d", takeovers)
	assert.Positive(t, takeovers)
}

// A writer is a child process of TestFenceTorture. It never uses the context of a lease, so only
// the guard can stop its stale writes.
type writer struct {
	locks   *coordinator.Coordinator
	dialect sqlfence.Dialect
	pool    *pgxpool.Pool // nil for MySQL
	db      *sql.DB
}

// runWriter runs until the process is killed or its parent exits.
func runWriter(memberAddr string) {
	ctx := context.Background()
	parent := os.Getppid()
	locks := must(coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: "torture", Seeds: []string{memberAddr}, TLS: transport.Insecure, TTL: writerTTL,
	}))
	w := &writer{locks: locks}
	if dsn := os.Getenv(mysqlVariable); dsn != "" {
		w.dialect = sqlfence.MySQL
		w.db = must(sql.Open("mysql", dsn))
		w.db.SetMaxIdleConns(writerConnections)
		w.db.SetConnMaxIdleTime(idleTimeout / 2)
	} else {
		w.dialect = sqlfence.PostgreSQL
		w.pool = must(pgxpool.New(ctx, os.Getenv("DATABASE_URL")))
		w.db = stdlib.OpenDBFromPool(w.pool)
	}

	go w.repeat(ctx, func() string { return "leader" }, w.lead)
	for range orderWorkers {
		go w.repeat(ctx, recentOrder, w.processOrder)
	}
	guard := must(sqlfence.New(w.db, w.dialect, sqlfence.Config{}))
	for os.Getppid() == parent {
		pruned, err := guard.PruneFences(ctx, "", pruneAge)
		exitIfUnexpected(err)
		for range pruned {
			report(eventPruned, "")
		}
		time.Sleep(pruneAge)
	}
}

// recentOrder returns a key that is in use for one second, and can then be pruned.
func recentOrder() string {
	const ordersPerSecond = 8
	return fmt.Sprintf("order/%d.%d", time.Now().Unix(), rand.N(ordersPerSecond))
}

// repeat acquires one key after another, and calls work with each lease.
func (w *writer) repeat(ctx context.Context, nextKey func() string, work func(context.Context, *coordinator.Lease)) {
	for {
		lease, err := w.locks.Acquire(ctx, nextKey())
		if err != nil { // a pause has outlasted the request
			time.Sleep(writerTTL / 10)
			continue
		}
		work(ctx, lease)
		_ = lease.Release(ctx) // it may be lost
	}
}

// lead runs workers until the guard has rejected each. It releases the lease meanwhile, so that the
// successor has to take over from a holder that is still writing.
func (w *writer) lead(ctx context.Context, lease *coordinator.Lease) {
	resign := time.AfterFunc(rand.N(writerTTL), func() { _ = lease.Release(ctx) })
	defer resign.Stop()
	var wg sync.WaitGroup
	exclusiveWorkers := pick(0, 0, 1, 1, 2, leaderWorkers)
	for worker := range leaderWorkers {
		concurrent := worker >= exclusiveWorkers
		wg.Go(func() {
			for {
				if stale := w.write(ctx, lease, concurrent); stale {
					return
				}
			}
		})
	}
	wg.Wait()
}

func (w *writer) processOrder(ctx context.Context, lease *coordinator.Lease) {
	const (
		writesPerOrder = 3
		maxDelay       = 50 * time.Millisecond
	)
	for range writesPerOrder {
		time.Sleep(rand.N(maxDelay))
		w.write(ctx, lease, pick(true, false))
	}
}

// write makes one write, prints its outcome, and reports whether it was stale.
func (w *writer) write(ctx context.Context, lease *coordinator.Lease, concurrent bool) (stale bool) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	id := cryptorand.Text()
	receipt, err := w.transact(ctx, lease, concurrent, id)
	var staleErr *token.StaleError
	switch {
	case errors.As(err, &staleErr):
		report(eventStale, id)
		lost := lease.State() == coordinator.StateLost
		if lost && staleErr.Pruned {
			report(eventRejectedByFloor, id)
		} else if lost {
			report(eventRejectedByFence, id)
		}
		return true
	case err != nil:
		exitIfUnexpected(err)
		report(eventFailed, id)
	case receipt.Replayed:
		report(eventReplayed, id)
	default:
		report(eventWritten, id)
	}
	return false
}

// transact inserts a row into history, with a random driver, call and isolation level.
func (w *writer) transact(ctx context.Context, held *coordinator.Lease, concurrent bool, id string) (token.Receipt, error) {
	const (
		maxWorkTime = 20 * time.Millisecond
		keyLifetime = 100 * time.Millisecond // writes within this time share an idempotency key
	)
	level := pick(sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable)
	usePgx := w.pool != nil && pick(true, false)
	useFence := !concurrent && pick(true, false)
	var lease token.Lease = held
	var key string
	if !useFence && pick(true, false, false) {
		key = time.Now().Truncate(keyLifetime).Format(time.RFC3339Nano)
		lease = token.WithIdempotencyKey(held, token.IdempotencyKey(key))
	}

	read := fmt.Sprintf(readHistory, held.Key(), int64(held.Token()), !concurrent)
	var inherited, turn int64
	insert := func() string {
		return fmt.Sprintf(insertHistory, id, held.Key(), int64(held.Token()), key, inherited, turn)
	}
	insertSQL := func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		if err := tx.QueryRowContext(ctx, read).Scan(&inherited, &turn); err != nil {
			return nil, err
		}
		_, err := tx.ExecContext(ctx, insert())
		time.Sleep(rand.N(maxWorkTime))
		return nil, err
	}
	insertPgx := func(ctx context.Context, tx pgx.Tx) ([]byte, error) {
		if err := tx.QueryRow(ctx, read).Scan(&inherited, &turn); err != nil {
			return nil, err
		}
		_, err := tx.Exec(ctx, insert())
		time.Sleep(rand.N(maxWorkTime))
		return nil, err
	}
	sqlGuard := must(sqlfence.New(w.db, w.dialect, sqlfence.Config{Isolation: level}))
	var pgxGuard *sqlfence.Guard[pgx.Tx]
	if usePgx {
		pgxGuard = must(pgxfence.New(w.pool, sqlfence.Config{Isolation: level}))
	}

	switch {
	case useFence && usePgx:
		options := pgx.TxOptions{IsoLevel: pgx.TxIsoLevel(level.String())}
		return token.Receipt{}, pgx.BeginTxFunc(ctx, w.pool, options, func(tx pgx.Tx) error {
			if err := pgxfence.Fence(ctx, tx, lease); err != nil {
				return err
			}
			_, err := insertPgx(ctx, tx)
			return err
		})
	case useFence:
		tx, err := w.db.BeginTx(ctx, &sql.TxOptions{Isolation: level})
		if err != nil {
			return token.Receipt{}, err
		}
		defer tx.Rollback()
		if err := sqlfence.Fence(ctx, tx, w.dialect, lease); err != nil {
			return token.Receipt{}, err
		}
		if _, err := insertSQL(ctx, tx); err != nil {
			return token.Receipt{}, err
		}
		return token.Receipt{}, tx.Commit()
	case concurrent && usePgx:
		return pgxGuard.DoConcurrentWithReceipt(ctx, lease, insertPgx)
	case concurrent:
		return sqlGuard.DoConcurrentWithReceipt(ctx, lease, insertSQL)
	case usePgx:
		return pgxGuard.DoWithReceipt(ctx, lease, insertPgx)
	default:
		return sqlGuard.DoWithReceipt(ctx, lease, insertSQL)
	}
}

// exitIfUnexpected fails the test for an error that neither a conflict nor the idle timeout
// explains. The drivers report a closed connection in many ways, so errors of an unknown type are
// allowed.
func exitIfUnexpected(err error) {
	const (
		idleTimeoutExpired = "25P03"
		waitTimeoutExpired = 4031 // ER_CLIENT_INTERACTION_TIMEOUT
	)
	var mysqlErr *mysql.MySQLError
	var pgErr *pgconn.PgError
	switch {
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, token.ErrInvalid), errors.Is(err, sqlfence.ErrCorrupt):
		log.Fatal(err)
	case errors.As(err, &pgErr) && pgErr.Code != idleTimeoutExpired && !sqlfence.PostgreSQL.Retryable(pgErr):
		log.Fatal(err)
	case errors.As(err, &mysqlErr) && mysqlErr.Number != waitTimeoutExpired && !sqlfence.MySQL.Retryable(mysqlErr):
		log.Fatal(err)
	}
}

func report(event, id string) { fmt.Fprintf(os.Stderr, "%s:%s\n", event, id) }

func pick[T any](choices ...T) T { return choices[rand.N(len(choices))] }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
