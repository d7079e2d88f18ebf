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

var tortureTime = flag.Duration("time", time.Minute, "how long TestFenceTorture injects faults")

const (
	// writerVariable makes the test binary run a writer. Its value is the member's address.
	writerVariable = "RUN_WRITER"

	writerProcesses = 4
	leaderWorkers   = 4
	orderWorkers    = 3

	// During a long pause, a writer's leases expire, PostgreSQL ends its transactions, a successor
	// writes, and the successor's fence is pruned. A shorter pause ends between two of those steps.
	writerTTL   = time.Second
	idleTimeout = 2 * time.Second
	pruneAge    = 300 * time.Millisecond
	maxPause    = 6 * time.Second
)

// Each write adds a row to history. Writes share no row, so only the guard orders them.
const historySchema = `
CREATE TABLE history (
	id text PRIMARY KEY,
	resource text,
	token bigint,
	idempotency_key text,
	inherited bigint, -- how many writes of earlier holders this write saw
	turn bigint       -- for an exclusive write, one more than the last turn of its lease that it saw
);
CREATE INDEX ON history (resource, token, turn)`

// insertHistory reads only the rows of the previous holder, which has counted those before it.
const insertHistory = `
INSERT INTO history VALUES ($1, $2, $3, nullif($4, ''),
	(SELECT coalesce(max(inherited), 0) + count(*) FROM history WHERE resource = $2
		AND token = (SELECT max(token) FROM history WHERE resource = $2 AND token < $3)),
	CASE WHEN $5 THEN (SELECT coalesce(max(turn), 0) + 1 FROM history WHERE resource = $2 AND token = $3) END)`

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

// TestFenceTorture pauses and kills processes that write to PostgreSQL under real leases, with
// every form of fenced transaction, at every isolation level, while they prune fences. It does not
// run the service. It is here because the guards' own modules must not import package coordinator.
func TestFenceTorture(t *testing.T) {
	testutil.Nightly(t)
	random := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	db := newDatabase(t)
	db.exec(sqlfence.Schema(sqlfence.PostgreSQL))
	db.exec(historySchema)

	addrs := testutil.ReserveAddrs(t, 1)
	c, err := member.Open(t.Context(), member.Config{
		Dir: testutil.MemoryTempDir(t), Storage: member.Persistent, Cluster: "torture", Size: 1,
		Seeds: addrs, Listen: addrs[0], TLS: transport.Insecure, ElectionTimeout: writerTTL / 4,
	})
	require.NoError(t, err)
	defer c.Close()
	require.NoError(t, c.WaitAvailable(t.Context()))

	dsn := fmt.Sprintf("%s pool_max_conns=%d idle_in_transaction_session_timeout=%d",
		db.dsn(db.Config().Host, db.Config().Port), leaderWorkers+orderWorkers+1, idleTimeout.Milliseconds())
	var writers []*process
	for range writerProcesses {
		p := newProcess(t, transport.Insecure, writerVariable+"="+addrs[0], "DATABASE_URL="+dsn)
		p.start()
		writers = append(writers, p)
	}

	events := make(map[string][]string)
	kill := func(p *process) {
		p.signal(syscall.SIGKILL)
		require.EqualError(t, p.cmd.Wait(), "signal: killed", "the writer had exited")
		for line := range strings.Lines(p.output()) {
			if complete, ok := strings.CutSuffix(line, "\n"); ok {
				event, id, _ := strings.Cut(complete, ":")
				events[event] = append(events[event], id)
			}
		}
		require.NoError(t, os.Truncate(p.logFile, 0))
	}
	sleep := func(limit time.Duration) { time.Sleep(time.Duration(random.Int64N(int64(limit)))) }
	rounds := 0
	for end := time.Now().Add(*tortureTime); time.Now().Before(end); rounds++ {
		order := random.Perm(len(writers))
		paused := writers[order[0]]
		killed := writers[order[1]]
		sleep(2 * writerTTL)
		paused.signal(syscall.SIGSTOP)
		sleep(maxPause)
		paused.signal(syscall.SIGCONT)
		kill(killed)
		killed.start()
	}
	for _, p := range writers {
		kill(p)
	}
	t.Logf("pauses and kills: %d each", rounds)
	checkHistory(t, db, events)
}

func checkHistory(t *testing.T, db *database, events map[string][]string) {
	assertNone := func(violation, query string, args ...any) {
		rows, err := db.Query(t.Context(), `SELECT to_json(v)::text FROM (`+query+` LIMIT 5) v`, args...)
		require.NoError(t, err)
		examples, err := pgx.CollectRows(rows, pgx.RowTo[string])
		require.NoError(t, err)
		assert.Empty(t, examples, violation)
	}
	// A stale write commits after a write of its successor, which therefore has not counted it.
	assertNone("a stale write was accepted, or a holder missed a write of its predecessor", `
		SELECT * FROM (SELECT *, rank() OVER (PARTITION BY resource ORDER BY token) - 1 AS want FROM history) h
		WHERE inherited <> want`)
	assertNone("an exclusive write missed another of its lease", `
		SELECT resource, token, turn FROM history WHERE turn IS NOT NULL GROUP BY 1, 2, 3 HAVING count(*) > 1`)
	assertNone("an idempotency key was applied twice", `
		SELECT resource, idempotency_key FROM history WHERE idempotency_key IS NOT NULL GROUP BY 1, 2 HAVING count(*) > 1`)
	assertNone("an acknowledged write is missing", `SELECT unnest($1::text[]) EXCEPT SELECT id FROM history`, events[eventWritten])
	for _, event := range []string{eventStale, eventReplayed} {
		assertNone("a "+event+" write was applied", `SELECT * FROM history WHERE id = ANY($1)`, events[event])
	}

	for _, event := range []string{eventWritten, eventReplayed, eventStale, eventRejectedByFence, eventRejectedByFloor, eventPruned} {
		t.Logf("%s: %d", event, len(events[event]))
		assert.NotEmpty(t, events[event], "the run has no event %q", event)
	}
	t.Logf("%s: %d", eventFailed, len(events[eventFailed]))
	var takeovers int
	err := db.QueryRow(t.Context(), `SELECT count(DISTINCT token) - 1 FROM history WHERE resource = 'leader'`).Scan(&takeovers)
	require.NoError(t, err)
	t.Logf("takeovers of the leader's key: %d", takeovers)
	assert.Positive(t, takeovers)
}

// A writer is a child process of TestFenceTorture. It never uses the context of a lease, so only
// the guard can stop its stale writes.
type writer struct {
	locks *coordinator.Coordinator
	pool  *pgxpool.Pool
	db    *sql.DB
}

// runWriter runs until the process is killed or its parent exits.
func runWriter(memberAddr string) {
	ctx := context.Background()
	parent := os.Getppid()
	pool := must(pgxpool.New(ctx, os.Getenv("DATABASE_URL")))
	locks := must(coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: "torture", Seeds: []string{memberAddr}, TLS: transport.Insecure, TTL: writerTTL,
	}))
	w := &writer{locks: locks, pool: pool, db: stdlib.OpenDBFromPool(pool)}

	go w.repeat(ctx, func() string { return "leader" }, w.lead)
	for range orderWorkers {
		go w.repeat(ctx, recentOrder, w.processOrder)
	}
	guard := must(sqlfence.New(w.db, sqlfence.PostgreSQL, sqlfence.Config{}))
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
	for range leaderWorkers {
		concurrent := rand.N(leaderWorkers) > 0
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
	usePgx := pick(true, false)
	useFence := !concurrent && pick(true, false)
	var lease token.Lease = held
	var key string
	if !useFence && pick(true, false, false) {
		key = time.Now().Truncate(keyLifetime).Format(time.RFC3339Nano)
		lease = token.WithIdempotencyKey(held, token.IdempotencyKey(key))
	}

	args := []any{id, held.Key(), int64(held.Token()), key, !concurrent}
	insertSQL := func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		_, err := tx.ExecContext(ctx, insertHistory, args...)
		time.Sleep(rand.N(maxWorkTime))
		return nil, err
	}
	insertPgx := func(ctx context.Context, tx pgx.Tx) ([]byte, error) {
		_, err := tx.Exec(ctx, insertHistory, args...)
		time.Sleep(rand.N(maxWorkTime))
		return nil, err
	}
	sqlGuard := must(sqlfence.New(w.db, sqlfence.PostgreSQL, sqlfence.Config{Isolation: level}))
	pgxGuard := must(pgxfence.New(w.pool, sqlfence.Config{Isolation: level}))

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
		if err := sqlfence.Fence(ctx, tx, sqlfence.PostgreSQL, lease); err != nil {
			return token.Receipt{}, err
		}
		if _, err := insertSQL(ctx, tx); err != nil {
			return token.Receipt{}, err
		}
		return token.Receipt{}, tx.Commit()
	case concurrent && usePgx:
		return pgxGuard.DoConcurrent(ctx, lease, insertPgx)
	case concurrent:
		return sqlGuard.DoConcurrent(ctx, lease, insertSQL)
	case usePgx:
		return pgxGuard.Do(ctx, lease, insertPgx)
	default:
		return sqlGuard.Do(ctx, lease, insertSQL)
	}
}

// exitIfUnexpected fails the test for an error that neither a conflict nor the idle timeout
// explains. The drivers report a closed connection in many ways, so errors of an unknown type are
// allowed.
func exitIfUnexpected(err error) {
	const idleTimeoutExpired = "25P03"
	var pgErr *pgconn.PgError
	switch {
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, token.ErrInvalid), errors.Is(err, sqlfence.ErrCorrupt):
		log.Fatal(err)
	case errors.As(err, &pgErr) && pgErr.Code != idleTimeoutExpired && !sqlfence.PostgreSQL.Retryable(pgErr):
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
