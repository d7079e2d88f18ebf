// Package guarded keeps whole partitions of accounts in memory, and writes them through to
// PostgreSQL with a SQL guard. It is the alternative to the fence column in the parent directory,
// whose service uses it with LEDGER=guard.
//
// Pass [Store.Load] to a Service's Run, and call [Ledger.Balance] and [Ledger.Add] in its handlers.
package guarded

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

const (
	// MaxLoads is the most partitions that load at once. The pool needs more connections than that.
	MaxLoads     = 4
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

// These are the values of a refused call's receipt. Other receipts have the new balance.
const (
	refusal  = "refused"
	overflow = "overflow"
)

// validName matches the names of accounts, and the IDs of calls. Both together fit into an
// idempotency key, and the database accepts all their characters.
var validName = regexp.MustCompile(`^[\w./-]{1,64}$`)

var (
	// ErrInsufficientFunds means that a withdrawal exceeds the balance.
	ErrInsufficientFunds = errors.New("insufficient funds")
	// ErrOverflow means that a deposit would exceed the highest balance that can be stored.
	ErrOverflow = errors.New("the balance would be too high")
	// ErrInvalidName means that an account or an ID is empty, too long, or has other characters.
	ErrInvalidName = errors.New("an account and an id must have 1 to 64 letters, digits or characters of _./-")
)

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
	return &Store{db: db, guard: guard, count: count, loading: make(chan struct{}, MaxLoads)}, nil
}

// A Ledger holds the accounts of one partition.
type Ledger struct {
	guard     *sqlfence.Guard[*sql.Tx]
	lease     *coordinator.Lease
	partition int

	mu    sync.Mutex // calls for different accounts overlap
	cents map[string]int64
}

// Load raises the fence of partition p, and then reads its accounts. In the other order, an earlier
// owner that was paused could write after the read.
//
// If it returns [partition.ErrCountMismatch], end Run, as the parent directory's service does.
func (s *Store) Load(ctx context.Context, p int, lease *coordinator.Lease) (*Ledger, error) {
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
// It refuses a call with [ErrInvalidName], [ErrInsufficientFunds] or [ErrOverflow], or with
// [token.ErrIdempotencyKeyReused] if id was used for another amount. After any other error, the
// write may have committed, and the routed call must return that error.
func (l *Ledger) Add(ctx context.Context, account, id string, cents int64) (int64, error) {
	// The database would refuse such input too, but its error would make the partition load again.
	if !validName.MatchString(account) || !validName.MatchString(id) {
		return 0, partition.Unchanged(ErrInvalidName)
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()

	l.mu.Lock()
	before, isLoaded := l.cents[account]
	l.mu.Unlock()
	after, outcome := decide(before, cents)

	once := token.WithIdempotencyKey(l.lease, idempotencyKey(account, id))
	once = token.WithFingerprint(once, fmt.Append(nil, cents))
	receipt, err := l.guard.DoConcurrentWithReceipt(ctx, once, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		// The guard calls this function only if it has no receipt. Otherwise the retry of a
		// withdrawal that has emptied the account would be refused.
		return []byte(outcome), l.write(ctx, tx, account, isLoaded, before, after)
	})
	if errors.Is(err, token.ErrIdempotencyKeyReused) || errors.Is(err, token.ErrInvalid) {
		return 0, partition.Unchanged(err)
	}
	if err != nil {
		return 0, err // the write may have committed, so the partition loads again
	}

	if !receipt.Replayed {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.cents[account] = after
	}
	balance, refused := resultOf(receipt)
	return balance, partition.Unchanged(refused) // Unchanged(nil) is nil
}

// decide returns the balance after cents are added, and the value of that call's receipt.
//
// A refusal is a value and not an error, so that it is stored. Otherwise a delayed attempt could
// still succeed.
func decide(before, cents int64) (after int64, outcome string) {
	after = before + cents
	switch {
	case cents > 0 && after < before:
		return before, overflow
	case after < 0:
		return before, refusal
	}
	return after, strconv.FormatInt(after, 10)
}

// write changes the balance of an account from before to after, which are equal for a refusal. It
// fails unless the row is as this ledger knows it.
//
// The fence stops only other owners. This check also protects a change that an operator has made
// with SQL, and notices a commit that a failover of the database has lost.
func (l *Ledger) write(ctx context.Context, tx *sql.Tx, account string, isLoaded bool, before, after int64) error {
	var err error
	if isLoaded {
		const update = `UPDATE account SET cents = $3 WHERE name = $1 AND partition = $2 AND cents = $4`
		err = sqlfence.RequireRowsAffected(tx.ExecContext(ctx, update, account, l.partition, after, before))
	} else {
		const insert = `INSERT INTO account VALUES ($1, $2, $3) ON CONFLICT DO NOTHING`
		err = sqlfence.RequireRowsAffected(tx.ExecContext(ctx, insert, account, l.partition, after))
	}
	if errors.Is(err, sqlfence.ErrNotWritten) {
		return fmt.Errorf("the row of account %q differs from memory; "+
			"if that persists, the count was changed by hand: restore it, and use ChangeCount", account)
	}
	return err
}

// idempotencyKey contains the account, because all accounts of a partition share its receipts.
// The quotes show where the account ends.
func idempotencyKey(account, id string) token.IdempotencyKey {
	return token.IdempotencyKey(strconv.Quote(account) + id)
}

// resultOf returns the result of the call that has stored a receipt.
func resultOf(receipt token.Receipt) (int64, error) {
	switch string(receipt.Value) {
	case refusal:
		return 0, ErrInsufficientFunds
	case overflow:
		return 0, ErrOverflow
	}
	return strconv.ParseInt(string(receipt.Value), 10, 64)
}
