// Command routing is the program of docs/guides/routing.md. It makes one deposit, and then serves
// its share of the accounts until it is stopped.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// A Ledger is the state of one partition.
type Ledger struct {
	guard     *sqlfence.Guard[*sql.Tx]
	lease     *coordinator.Lease
	partition int

	mu    sync.Mutex // calls for different accounts overlap
	cents map[string]int64
}

// A Deposit has the same ID in every retry.
type Deposit struct {
	ID    string
	Cents int64
}

var errInvalidDeposit = errors.New("a deposit needs an ID and a positive amount")

// Deposit commits a deposit, and then changes memory. It returns the new balance.
func (l *Ledger) Deposit(ctx context.Context, account string, in Deposit) (int64, error) {
	if in.ID == "" || in.Cents <= 0 {
		return 0, partition.Unchanged(errInvalidDeposit)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	l.mu.Lock()
	want := l.cents[account] + in.Cents
	l.mu.Unlock()

	once := token.WithIdempotencyKey(l.lease, token.IdempotencyKey(strconv.Quote(account)+in.ID))
	once = token.WithFingerprint(once, fmt.Append(nil, "deposit ", in.Cents)) // another call cannot reuse the ID
	receipt, err := l.guard.DoConcurrentWithReceipt(ctx, once, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		const add = `INSERT INTO balance VALUES ($1, $2, $3)
			ON CONFLICT (account) DO UPDATE SET cents = balance.cents + $3 RETURNING cents`
		var stored int64
		if err := tx.QueryRowContext(ctx, add, account, l.partition, in.Cents).Scan(&stored); err != nil {
			return nil, err
		}
		if stored != want {
			return nil, errors.New("the row differs from memory")
		}
		return fmt.Append(nil, stored), nil
	})
	if errors.Is(err, token.ErrIdempotencyKeyReused) {
		return 0, partition.Unchanged(err)
	}
	if err != nil {
		return 0, err // the partition loads again
	}
	if !receipt.Replayed {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.cents[account] = want
	}
	return strconv.ParseInt(string(receipt.Value), 10, 64)
}

// Load raises the partition's fence, and only then reads its accounts.
func (l *Ledger) Load(ctx context.Context, db *sql.DB) error {
	if err := l.guard.Accept(ctx, l.lease); err != nil {
		return err
	}
	rows, err := db.QueryContext(ctx, `SELECT account, cents FROM balance WHERE partition = $1`, l.partition)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		var account string
		var cents int64
		if err := rows.Scan(&account, &cents); err != nil {
			return err
		}
		l.cents[account] = cents
	}
	return rows.Err()
}

func serve(ctx context.Context, c *coordinator.Coordinator, db *sql.DB, guard *sqlfence.Guard[*sql.Tx]) error {
	set := partition.New(c, "accounts", 64)
	accounts := partition.NewService[*Ledger](set, partition.ServiceConfig{Errors: []error{errInvalidDeposit}})
	deposit := accounts.Handle("deposit", func(ctx context.Context, l *Ledger, key string, in Deposit) (int64, error) {
		return l.Deposit(ctx, key, in)
	})
	load := func(ctx context.Context, p int, lease *coordinator.Lease) (*Ledger, error) {
		l := &Ledger{guard: guard, lease: lease, partition: p, cents: map[string]int64{}}
		return l, l.Load(ctx, db)
	}

	go func() { // stands for your HTTP handlers
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		balance, err := deposit(ctx, "alice", Deposit{ID: "1", Cents: 100}) // from any goroutine of any process
		log.Printf("balance %d, error %v", balance, err)
	}()
	return accounts.Run(ctx, load) // blocks, and serves this process's share
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	check(err)
	db.SetMaxOpenConns(20)
	check(sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL))
	// Without IdleTimeout, a paused owner's transaction would block the next. Omit it on SQLite.
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{IdleTimeout: 10 * time.Second})
	check(err)
	cfg, err := member.ConfigFromEnv()
	check(err)
	check(member.Run(ctx, cfg, func(ctx context.Context, c *coordinator.Coordinator) error {
		return serve(ctx, c, db, guard)
	}))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
