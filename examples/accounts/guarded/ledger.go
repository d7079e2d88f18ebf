// Package guarded keeps whole partitions of accounts in memory, and writes them through to
// PostgreSQL with a SQL guard. It is the alternative to the fence column of the service in the
// parent directory, and could take the place of that service's store and ledger.
//
// Pass [Store.Work] to Run, and call [Ledger.Balance] and [Ledger.Add] in routed calls.
package guarded

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

const (
	// maxLoads is the most partitions that load at once. The pool needs more connections than that.
	maxLoads     = 4
	loadTimeout  = time.Minute
	writeTimeout = 5 * time.Second
	// idleTimeout is how long the open transaction of a frozen owner keeps its rows locked. It is
	// below the TTL, so that the transaction has ended when the next owner starts.
	idleTimeout = 10 * time.Second
)

// schema creates the tables, given the number of partitions. It takes a lock, because several
// processes may run it at once.
//
// It has no CREATE INDEX, which locks its table even if the index exists. A process that starts
// would wait for the transaction of a frozen owner, and all other writes would wait behind it.
const schema = `
SELECT pg_advisory_xact_lock(hashtext('accounts schema'));
CREATE TABLE IF NOT EXISTS account (
	name      text PRIMARY KEY,
	partition integer NOT NULL,
	cents     bigint NOT NULL,
	UNIQUE (partition, name) -- the index for a load
);
CREATE TABLE IF NOT EXISTS layout (
	only_row   boolean PRIMARY KEY DEFAULT true CHECK (only_row),
	partitions integer NOT NULL
);
INSERT INTO layout (partitions) VALUES (%d) ON CONFLICT DO NOTHING`

// refusal is the value of a refused withdrawal's receipt. Other receipts have the new balance.
const refusal = "refused"

// ErrInsufficientFunds means that a withdrawal exceeds the balance.
var ErrInsufficientFunds = errors.New("insufficient funds")

// A Store is the database that all processes share.
type Store struct {
	db      *sql.DB
	guard   *sqlfence.Guard[*sql.Tx]
	count   int           // of partitions
	loading chan struct{} // has an element for each running load
}

// Open returns the store for count partitions. It creates the tables if they are missing.
func Open(ctx context.Context, db *sql.DB, count int) (*Store, error) {
	if err := sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL); err != nil {
		return nil, err
	}
	if _, err := db.ExecContext(ctx, fmt.Sprintf(schema, count)); err != nil {
		return nil, err
	}
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{IdleTimeout: idleTimeout})
	if err != nil {
		return nil, err
	}
	return &Store{db: db, guard: guard, count: count, loading: make(chan struct{}, maxLoads)}, nil
}

// Work returns the function for Run. It loads a partition, and then serves router's calls on it.
// If it returns [partition.ErrCountMismatch], end Run, as the parent directory's service does.
func (s *Store) Work(router *partition.Router[*Ledger]) func(context.Context, int, *coordinator.Lease) error {
	return func(ctx context.Context, p int, lease *coordinator.Lease) error {
		l, err := s.load(ctx, p, lease)
		if err != nil {
			return err
		}
		return router.Serve(ctx, lease, l)
	}
}

// A Ledger holds the accounts of one partition.
type Ledger struct {
	guard     *sqlfence.Guard[*sql.Tx]
	lease     *coordinator.Lease
	partition int

	mu    sync.Mutex // calls for different accounts overlap
	cents map[string]int64
}

// load raises the fence of partition p, and then reads its accounts. In the other order, an earlier
// owner that was paused could write after the read.
func (s *Store) load(ctx context.Context, p int, lease *coordinator.Lease) (*Ledger, error) {
	// The timeout starts after the wait. Otherwise many loads at once could all time out.
	select {
	case s.loading <- struct{}{}:
		defer func() { <-s.loading }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()

	if err := s.guard.Accept(ctx, lease); err != nil {
		return nil, err
	}
	var count int
	if err := s.db.QueryRowContext(ctx, `SELECT partitions FROM layout`).Scan(&count); err != nil {
		return nil, err
	}
	if count != s.count {
		return nil, fmt.Errorf("%w: the database has %d partitions, but this program has %d",
			partition.ErrCountMismatch, count, s.count)
	}
	cents, err := s.readPartition(ctx, p)
	if err != nil {
		return nil, err
	}
	return &Ledger{guard: s.guard, lease: lease, partition: p, cents: cents}, nil
}

// readPartition returns the balance of each account in partition p.
func (s *Store) readPartition(ctx context.Context, p int) (map[string]int64, error) {
	rows, err := s.db.QueryContext(ctx, `SELECT name, cents FROM account WHERE partition = $1`, p)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	balances := map[string]int64{}
	for rows.Next() {
		var account string
		var cents int64
		if err := rows.Scan(&account, &cents); err != nil {
			return nil, err
		}
		balances[account] = cents
	}
	return balances, rows.Err()
}

// Balance returns the balance of an account, from memory.
func (l *Ledger) Balance(account string) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cents[account]
}

// Add adds cents to an account, and returns its balance afterwards. If a call with the same account
// and id has already run, Add returns the result of that run.
//
// It returns [ErrInsufficientFunds] if the balance would be negative, and
// [token.ErrIdempotencyKeyReused] if id was used for another amount. After any other error, the
// write may have committed, and the routed call must return that error.
func (l *Ledger) Add(ctx context.Context, account, id string, cents int64) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()

	next := l.Balance(account) + cents
	once := token.WithIdempotencyKey(l.lease, idempotencyKey(account, id))
	once = token.WithFingerprint(once, fmt.Append(nil, cents))
	receipt, err := l.guard.DoConcurrentWithReceipt(ctx, once, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		// The guard calls this function only if it has no receipt. With an earlier check, the retry
		// of a withdrawal that has emptied the account would be refused. The refusal is a value and
		// not an error, so that it is stored. Otherwise a delayed attempt could still succeed.
		if next < 0 {
			return []byte(refusal), nil
		}
		const upsert = `INSERT INTO account VALUES ($1, $2, $3) ON CONFLICT (name) DO UPDATE SET cents = $3`
		_, err := tx.ExecContext(ctx, upsert, account, l.partition, next)
		return fmt.Append(nil, next), err
	})
	if errors.Is(err, token.ErrIdempotencyKeyReused) {
		return 0, partition.Unchanged(err)
	}
	if err != nil {
		return 0, err // the write may have committed, so the partition loads again
	}

	balance, err := resultOf(receipt)
	if err != nil {
		return 0, partition.Unchanged(err)
	}
	if !receipt.Replayed {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.cents[account] = balance
	}
	return balance, nil
}

// idempotencyKey contains the account, because all accounts of a partition share its receipts.
// The quotes show where the account ends.
func idempotencyKey(account, id string) token.IdempotencyKey {
	return token.IdempotencyKey(strconv.Quote(account) + id)
}

// resultOf returns the result of the call that has stored a receipt.
func resultOf(receipt token.Receipt) (int64, error) {
	if string(receipt.Value) == refusal {
		return 0, ErrInsufficientFunds
	}
	return strconv.ParseInt(string(receipt.Value), 10, 64)
}
