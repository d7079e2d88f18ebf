package driver

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"path"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file is the service that each member runs with Config.Routed.

const (
	routedPartitions = 64
	// databaseConnections is the size of each member's pool.
	databaseConnections = 32
)

// argumentBytes has the length of each routed call's argument.
var argumentBytes = map[Call]int{
	routedNothing: 0,
	RoutedCount:   0,
	RoutedUpdate:  0,
	ColumnUpdate:  0,
	KilobyteCount: 1000,
	MegabyteCount: 1000 * 1000,
}

// accountService makes the calls of a member's workers, and runs those for its own accounts.
// It is a loadgen.Locker whose Acquire makes a whole call, and which all workers share.
type accountService struct {
	node    *coordinator.Coordinator
	id      coordinator.NodeID
	set     *partition.Set
	methods map[Call]partition.Method[string, coordinator.NodeID] // each returns the ID of the owner
	dialer  DelayDialer                                           // for the database
	running context.Context                                       // its cause says why Run has stopped
	leases  [routedPartitions]atomic.Pointer[coordinator.Lease]   // the last one of each partition

	// These change only between turns.
	selected Call
	argument string
	db       *sql.DB
	guard    *sqlfence.Guard[*sql.Tx]

	// See Tally.
	returned, forwarded atomic.Uint64
	counters            [loadgen.AccountCount]atomic.Uint64
}

// StartRouter serves a share of the accounts until the process exits. From then on, the node's
// workers and its application make calls instead of pairs. delay is Config.Delay.
func (n *palisadeNode) StartRouter(delay time.Duration, _ *process.Empty) error {
	running, stop := context.WithCancelCause(context.Background())
	s := &accountService{
		node:    n.node,
		id:      n.node.Status().NodeID,
		set:     partition.New(n.node, "accounts", routedPartitions),
		methods: map[Call]partition.Method[string, coordinator.NodeID]{},
		dialer:  DelayDialer{Delay: delay},
		running: running,
	}
	service := partition.NewService[*coordinator.Lease](s.set, partition.ServiceConfig{})
	for call := range argumentBytes {
		handler := func(ctx context.Context, lease *coordinator.Lease, key, _ string) (coordinator.NodeID, error) {
			return s.id, s.handle(ctx, call, key, lease)
		}
		s.methods[call] = service.Handle(string(call), handler)
	}
	go func() { stop(service.Run(running, s.load)) }()

	n.accounts = s
	n.Workers = loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return s, nil })
	n.call = func(ctx context.Context) error {
		return s.route(ctx, routedNothing, fmt.Sprint("busy/", rand.N(loadgen.AccountCount)))
	}
	return nil
}

// Share reports the number of partitions that the node serves.
func (n *palisadeNode) Share(_ process.Empty, share *int) error {
	for p := range routedPartitions {
		if n.accounts.heldLease(p) != nil {
			*share++
		}
	}
	return context.Cause(n.accounts.running)
}

// ConnectDatabase prepares the node for updates.
func (n *palisadeNode) ConnectDatabase(url string, _ *process.Empty) error {
	s := n.accounts
	config, err := pgx.ParseConfig(url)
	if err != nil {
		return err
	}
	config.DialFunc = s.dialer.DialContext
	s.db = stdlib.OpenDB(*config)
	s.db.SetMaxOpenConns(databaseConnections)
	s.db.SetMaxIdleConns(databaseConnections)
	s.guard, err = sqlfence.New(s.db, sqlfence.PostgreSQL, sqlfence.Config{Isolation: sql.LevelReadCommitted})
	if err != nil {
		return err
	}
	return s.raiseFences(context.Background())
}

// raiseFences raises the fence column of the accounts that this member owns.
//
// A service does that in an account's first call under a lease. But a short turn uses most accounts
// only once, so it would measure those first calls and not the steady state.
func (s *accountService) raiseFences(ctx context.Context) error {
	const raise = `UPDATE account SET last_fence = $2 WHERE id = $1 AND last_fence <= $2`
	for account := range loadgen.AccountCount {
		lease := s.heldLease(s.set.Of(loadgen.AccountKey(UpdatePrefix, account)))
		if lease == nil {
			continue
		}
		if err := sqlfence.RequireRowsAffected(s.db.ExecContext(ctx, raise, account, lease.Token())); err != nil {
			return err
		}
	}
	return nil
}

// SelectCall sets the workers' call, and resets the counts.
func (n *palisadeNode) SelectCall(call Call, _ *process.Empty) error {
	s := n.accounts
	s.selected = call
	s.argument = strings.Repeat("x", argumentBytes[call])
	s.returned.Store(0)
	s.forwarded.Store(0)
	for i := range s.counters {
		s.counters[i].Store(0)
	}
	return nil
}

// Tally reports the counts.
func (n *palisadeNode) Tally(_ process.Empty, t *Tally) error {
	s := n.accounts
	t.Returned = s.returned.Load()
	t.Forwarded = s.forwarded.Load()
	for i := range s.counters {
		t.Counters[i] = s.counters[i].Load()
	}
	return nil
}

// load is the function for Run. A partition's state is its lease.
func (s *accountService) load(_ context.Context, p int, lease *coordinator.Lease) (*coordinator.Lease, error) {
	s.leases[p].Store(lease)
	return lease, nil
}

// heldLease returns the lease of partition p, or nil if this member does not own it.
func (s *accountService) heldLease(p int) *coordinator.Lease {
	if lease := s.leases[p].Load(); lease != nil && lease.Held() {
		return lease
	}
	return nil
}

func (s *accountService) Acquire(ctx context.Context, keys []string) (err error) {
	switch s.selected {
	case LockedUpdate:
		err = s.update(ctx, OwnFence, keys[0], nil)
	case AdvisoryUpdate:
		err = s.update(ctx, AdvisoryLock, keys[0], nil)
	default:
		err = s.route(ctx, s.selected, keys[0])
	}
	if err == nil {
		s.returned.Add(1)
	}
	return err
}

func (*accountService) Release(context.Context) error { return nil }
func (*accountService) Close() error                  { return nil }

// route runs a call in the member that owns key.
func (s *accountService) route(ctx context.Context, call Call, key string) error {
	owner, err := s.methods[call](ctx, key, s.argument)
	if err == nil && owner != s.id {
		s.forwarded.Add(1)
	}
	return err
}

// handle runs a call at its owner.
//
// It reads the account's counter, lets other goroutines run, and then stores the next value. If a
// second call for the account ran in between, both store the same value, and checkCounters fails.
// An atomic increment would hide that overlap, and without the yield it would be too rare to see.
func (s *accountService) handle(ctx context.Context, call Call, key string, lease *coordinator.Lease) error {
	if call == routedNothing {
		return nil
	}
	account, err := accountOf(key)
	if err != nil {
		return err
	}
	count := s.counters[account].Load()
	switch call {
	case RoutedUpdate:
		err = s.update(ctx, DoConcurrent, key, lease)
	case ColumnUpdate:
		const write = `UPDATE account SET balance = $2 WHERE id = $1 AND last_fence = $3`
		err = sqlfence.RequireRowsAffected(s.db.ExecContext(ctx, write, account, count+1, lease.Token()))
	default:
		runtime.Gosched()
	}
	s.counters[account].Store(count + 1)
	return err
}

// update increments the balance of key's account. Only DoConcurrent needs held.
func (s *accountService) update(ctx context.Context, p Protection, key string, held *coordinator.Lease) error {
	account, err := accountOf(key)
	if err != nil {
		return err
	}
	tx := Transaction{Protection: p, Isolation: sql.LevelReadCommitted}
	w := rowWriter{Transaction: tx, db: s.db, guard: s.guard, client: s.node, held: held, row: account}
	return w.Acquire(ctx, []string{key})
}

// accountOf returns the number at the end of a key of loadgen.Accounts.
func accountOf(key string) (int, error) { return strconv.Atoi(path.Base(key)) }
