package driver

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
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
	// forwardConnections limits the idle connections to each member. It suffices for all workers.
	forwardConnections = 256
	// databaseConnections is the size of each member's pool.
	databaseConnections = 32
)

// accountService makes the calls of a member's workers, and runs those for its own accounts.
// It is a loadgen.Locker whose Acquire makes a whole call, and which all workers share.
type accountService struct {
	node    *coordinator.Coordinator
	router  *partition.Router[*coordinator.Lease]
	dialer  DelayDialer // for forwarded calls and the database
	client  *http.Client
	running context.Context // its cause says why Run or the server has stopped
	share   atomic.Int64    // number of partitions

	// These change only between turns.
	selected Call
	db       *sql.DB
	guard    *sqlfence.Guard[*sql.Tx]

	// See Tally.
	returned, forwarded atomic.Uint64
	counters            [loadgen.AccountCount]atomic.Uint64
}

// StartRouter serves a share of the accounts until the process exits. From then on, the node's
// workers and its application make calls instead of pairs. delay is Config.Delay.
func (n *palisadeNode) StartRouter(delay time.Duration, _ *process.Empty) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	running, stop := context.WithCancelCause(context.Background())
	set := partition.New(n.node, "accounts", routedPartitions)
	dialer := DelayDialer{Delay: delay}
	transport := &http.Transport{DialContext: dialer.DialContext, MaxIdleConnsPerHost: forwardConnections}
	s := &accountService{
		node:    n.node,
		router:  partition.NewRouter[*coordinator.Lease](set),
		dialer:  dialer,
		client:  &http.Client{Transport: transport},
		running: running,
	}
	go func() { stop(http.Serve(listener, s)) }()
	go func() { stop(set.Run(running, listener.Addr().String(), s.work)) }()
	n.accounts = s
	n.Workers = loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return s, nil })
	n.call = func(ctx context.Context) error {
		return s.route(ctx, routedNothing, fmt.Sprint("busy/", rand.N(loadgen.AccountCount)))
	}
	return nil
}

// Share reports the number of partitions that the node serves.
func (n *palisadeNode) Share(_ process.Empty, share *int) error {
	*share = int(n.accounts.share.Load())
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
		key := loadgen.AccountKey(UpdatePrefix, account)
		err := s.router.DoLocal(ctx, key, func(ctx context.Context, lease *coordinator.Lease) error {
			return sqlfence.RequireRowsAffected(s.db.ExecContext(ctx, raise, account, lease.Token()))
		})
		if err != nil && !errors.Is(err, partition.ErrNotOwner) {
			return err
		}
	}
	return nil
}

// SelectCall sets the workers' call, and resets the counts.
func (n *palisadeNode) SelectCall(call Call, _ *process.Empty) error {
	s := n.accounts
	s.selected = call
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

// work is the function for Run. A partition's state is its lease.
func (s *accountService) work(ctx context.Context, _ int, lease *coordinator.Lease) error {
	s.share.Add(1)
	defer s.share.Add(-1)
	return s.router.Serve(ctx, lease, lease)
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
	forward := func(ctx context.Context, owner partition.Owner) error { return s.forward(ctx, owner.Value, call, key) }
	return s.router.Do(ctx, key, s.local(call, key), forward)
}

// local returns the function that runs a call at its owner.
//
// The function reads the account's counter, lets other goroutines run, and then stores the next
// value. If a second call for the account ran in between, both store the same value, and
// checkCounters fails. An atomic increment would hide that overlap, and without the yield it would
// be too rare to see.
func (s *accountService) local(call Call, key string) func(context.Context, *coordinator.Lease) error {
	return func(ctx context.Context, lease *coordinator.Lease) error {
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

// forward sends a call to the member at address, as a POST whose body is the key.
func (s *accountService) forward(ctx context.Context, address string, call Call, key string) error {
	url := "http://" + address + "/" + string(call)
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(key))
	if err != nil {
		return err
	}
	response, err := s.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch response.StatusCode {
	case http.StatusOK:
		s.forwarded.Add(1)
		return err
	case http.StatusMisdirectedRequest:
		return partition.ErrNotOwner
	default:
		return fmt.Errorf("%s: %s", response.Status, text)
	}
}

// ServeHTTP runs a call that another member has forwarded.
func (s *accountService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err == nil {
		key := string(body)
		err = s.router.DoLocal(r.Context(), key, s.local(Call(path.Base(r.URL.Path)), key))
	}
	switch {
	case errors.Is(err, partition.ErrNotOwner):
		w.WriteHeader(http.StatusMisdirectedRequest)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}
