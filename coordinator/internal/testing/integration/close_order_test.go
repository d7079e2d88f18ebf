package integration

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// shortTTL is the TTL of the requests that a killed node leaves behind.
const shortTTL = harness.MinTTL

// stopModel stops a node step by step and tracks its expected state. The node
// starts with one lease and one queued request.
type stopModel struct {
	t           *testing.T
	c           *harness.Cluster
	n           *harness.Node
	node        *coordinator.Coordinator
	wait        shutdownKind
	lease       *coordinator.Lease
	waiter      *harness.Pending
	shutdownErr chan error // result of a blocked Shutdown, or nil

	held, rejecting, stopped, graceful bool
}

// shutdownKind selects the context passed to Shutdown.
type shutdownKind uint8

const (
	ctxCanceled shutdownKind = iota
	ctxExpires
	ctxOutlastsLease
)

var steps = map[string]func(*stopModel){
	"Close":    (*stopModel).close,
	"Kill":     (*stopModel).kill,
	"Release":  (*stopModel).release,
	"Shutdown": (*stopModel).shutdown,
}

func (m *stopModel) close() {
	require.NoError(m.t, m.node.Close())
	m.graceful = m.graceful || !m.stopped
	m.expectStopped()
}

func (m *stopModel) kill() {
	m.n.Kill()
	m.expectStopped()
}

func (m *stopModel) expectStopped() {
	m.rejecting, m.stopped = true, true
	if m.held {
		m.held = false
		require.ErrorIs(m.t, m.lease.Err(), coordinator.ErrLeaseLost)
		require.ErrorIs(m.t, m.lease.Err(), coordinator.ErrClosed)
	}
	m.waitShutdown()
}

func (m *stopModel) release() {
	err := m.lease.Release(harness.Context(m.t))
	if !m.held {
		require.ErrorIs(m.t, err, coordinator.ErrLeaseLost)
		require.ErrorIs(m.t, err, coordinator.ErrClosed)
		require.Equal(m.t, coordinator.OutcomeNotApplied, harness.Outcome(m.t, err))
		return
	}
	require.NoError(m.t, err)
	require.ErrorIs(m.t, m.lease.Err(), coordinator.ErrReleased)
	m.held = false
	m.waitShutdown()
}

func (m *stopModel) shutdown() {
	m.rejecting = true
	switch {
	case !m.held:
		ctx, cancel := m.shutdownContext()
		defer cancel()
		require.NoError(m.t, m.node.Shutdown(ctx))
		m.graceful = m.graceful || !m.stopped
		m.stopped = true
	case m.wait == ctxOutlastsLease:
		ctx, cancel := m.shutdownContext()
		m.t.Cleanup(cancel)
		m.shutdownErr = make(chan error, 1)
		go func() { m.shutdownErr <- m.node.Shutdown(ctx) }()
		m.c.WaitFor(m.t, func() bool {
			_, err := m.node.Inspect(ctx, "free")
			return errors.Is(err, coordinator.ErrClosed)
		})
	default:
		ctx, cancel := m.shutdownContext()
		defer cancel()
		err := m.node.Shutdown(ctx)
		require.ErrorIs(m.t, err, ctx.Err())
		require.ErrorContains(m.t, err, "still held")
		require.Equal(m.t, coordinator.OutcomeApplied, harness.Outcome(m.t, err))
		m.expectStopped()
	}
}

func (m *stopModel) shutdownContext() (context.Context, context.CancelFunc) {
	switch m.wait {
	case ctxCanceled:
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		return ctx, cancel
	case ctxExpires:
		return context.WithTimeout(context.Background(), harness.ElectionTimeout/4)
	}
	return context.WithTimeout(context.Background(), harness.Timeout)
}

// waitShutdown waits for a blocked Shutdown, if there is one, to return.
func (m *stopModel) waitShutdown() {
	if m.shutdownErr == nil {
		return
	}
	err := harness.Receive(m.t, m.shutdownErr)
	require.NoError(m.t, err)
	m.shutdownErr = nil
	m.graceful = m.graceful || !m.stopped
	m.stopped = true
}

// check compares the node with the model.
func (m *stopModel) check() {
	if m.held {
		harness.RequireHeld(m.t, m.lease)
	} else {
		require.False(m.t, m.lease.Held())
		<-m.lease.Done()
	}
	if m.rejecting {
		require.ErrorIs(m.t, m.waiter.Err(), coordinator.ErrClosed)
		harness.RequireClosed(m.t, m.node)
		return
	}
	m.waiter.RequireBlocked()
	lease, err := m.node.Acquire(harness.Context(m.t), "free")
	require.NoError(m.t, err)
	harness.Release(m.t, lease)
}

// run performs the steps and then checks the result from the other nodes and
// after a restart.
func (m *stopModel) run(order []string) {
	m.c.MoveAllLeaders(m.t, 2) // stopping node 1 must not cause an election
	key, other := m.c.KeyIn(1, "mine"), m.c.KeyIn(2, "other")
	m.node = m.n.Coordinator()
	m.lease = m.n.Acquire(m.t, key, coordinator.WithTTL(shortTTL))
	remote := m.c.Node(2).Acquire(m.t, other)
	m.waiter = m.n.StartAcquire(m.t, other, coordinator.WithTTL(shortTTL))
	m.c.Node(2).WaitQueueLen(m.t, other, 1)
	m.held = true
	orphaned := true // whether the group still has the lease
	for _, step := range order {
		wasHeld := m.held
		steps[step](m)
		m.check()
		if wasHeld && !m.held {
			orphaned = step != "Release"
		}
	}
	require.True(m.t, m.stopped)

	stopped := time.Now()
	if orphaned {
		_, err := m.c.Node(3).TryAcquire(m.t, key)
		require.ErrorIs(m.t, err, coordinator.ErrLocked)
	} else {
		next := m.c.Node(3).Acquire(m.t, key)
		require.Greater(m.t, next.Token(), m.lease.Token())
		harness.Release(m.t, next)
	}
	m.c.Node(3).WaitQueueLen(m.t, other, 0)
	if m.graceful {
		require.Less(m.t, time.Since(stopped), shortTTL/2, "the requests were left to expire")
	}
	m.n.Restart()
	again := m.n.Acquire(m.t, key)
	require.Greater(m.t, again.Token(), m.lease.Token())
	harness.Release(m.t, again)
	harness.RequireHeld(m.t, remote)
	harness.Release(m.t, remote)
}

func permutations(names []string) [][]string {
	if len(names) == 0 {
		return [][]string{nil}
	}
	var all [][]string
	for i, first := range names {
		rest := append(append([]string(nil), names[:i]...), names[i+1:]...)
		for _, order := range permutations(rest) {
			all = append(all, append([]string{first}, order...))
		}
	}
	return all
}

func TestClose_AllCallOrders(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	all := permutations([]string{"Close", "Kill", "Release", "Shutdown"})
	require.Len(t, all, 24)
	// Every step except Shutdown ends the lease, so Shutdown's context matters only
	// when it comes first. Orders with the same first step share a cluster.
	type run struct {
		name  string
		wait  shutdownKind
		first string
	}
	runs := []run{
		{"Close", ctxCanceled, "Close"},
		{"Kill", ctxCanceled, "Kill"},
		{"Release", ctxCanceled, "Release"},
		{"Shutdown canceled", ctxCanceled, "Shutdown"},
		{"Shutdown times out", ctxExpires, "Shutdown"},
		{"Shutdown waits", ctxOutlastsLease, "Shutdown"},
	}
	for _, r := range runs {
		runInBubble(t, r.name, func(t *testing.T) {
			c := harness.New(t, 3)
			done := uint64(0)
			for _, order := range all {
				if order[0] != r.first {
					continue
				}
				done++
				t.Log(order)
				m := &stopModel{t: t, c: c, n: c.Node(1), wait: r.wait}
				m.run(order)
			}
			require.Equal(t, done+1, c.Node(1).Status().Member.Incarnation)
			require.NoError(t, c.WaitAvailable(harness.Context(t)))
			c.WaitIdle(t)
		})
	}
}

// stopRace is one round of concurrent calls on a stopping node.
type stopRace struct {
	t        *testing.T
	c        *harness.Cluster
	n        *harness.Node
	node     *coordinator.Coordinator
	round    int
	leases   []*coordinator.Lease
	acquired chan *coordinator.Lease
	// Releases that won and lost the race with the stop.
	released, late atomic.Int32
}

func (s *stopRace) key(name string) string { return fmt.Sprint(name, " in round ", s.round) }

func (s *stopRace) expect(ok bool, op string, err error) {
	if !ok {
		s.t.Errorf("%s: %v", op, err)
	}
}

func (s *stopRace) close() {
	err := s.node.Close()
	s.expect(err == nil, "Close", err)
}

func (s *stopRace) kill() { s.n.Kill() }

func (s *stopRace) shutdown(ctx context.Context) {
	err := s.node.Shutdown(ctx)
	s.expect(err == nil || ctx.Err() != nil && errors.Is(err, ctx.Err()), "Shutdown", err)
}

func (s *stopRace) release(lease *coordinator.Lease) {
	err := lease.Release(context.Background())
	switch {
	case err == nil:
		s.released.Add(1)
		s.expect(errors.Is(lease.Err(), coordinator.ErrReleased), "released lease", lease.Err())
	case errors.Is(err, coordinator.ErrLeaseLost):
		s.late.Add(1)
		s.expect(errors.Is(err, coordinator.ErrClosed), "Release of a lost lease", err)
		s.expect(errors.Is(lease.Err(), coordinator.ErrLeaseLost), "lost lease", lease.Err())
	default: // killed before the release committed
		s.expect(errors.Is(err, coordinator.ErrClosed), "Release", err)
		s.expect(errors.Is(lease.Err(), coordinator.ErrReleased), "unconfirmed release", lease.Err())
	}
}

func (s *stopRace) acquire(key string) {
	lease, err := s.node.Acquire(context.Background(), s.key(key))
	if err == nil {
		s.acquired <- lease
		return
	}
	s.expect(lease == nil && errors.Is(err, coordinator.ErrClosed), "Acquire", err)
}

// calls returns the round's calls in random order.
func (s *stopRace) calls(rng *rand.Rand, kill bool) []func() {
	canceled, cancel := context.WithCancel(context.Background())
	cancel()
	short, cancelShort := context.WithTimeout(context.Background(), harness.ElectionTimeout/8)
	s.t.Cleanup(cancelShort)
	calls := []func(){
		s.close, s.close,
		func() { s.shutdown(canceled) },
		func() { s.shutdown(short) },
		func() { s.shutdown(context.Background()) }, func() { s.shutdown(context.Background()) },
	}
	if kill {
		calls = append(calls, s.kill)
	}
	for _, lease := range s.leases {
		calls = append(calls, func() { s.release(lease) })
	}
	for _, key := range []string{"free", "taken", "free too", "taken"} {
		calls = append(calls, func() { s.acquire(key) })
	}
	rng.Shuffle(len(calls), func(i, j int) { calls[i], calls[j] = calls[j], calls[i] })
	return calls
}

// The test runs in real time, because concurrent calls to Close wait for a mutex. No lease
// expires, so each round uses its own keys.
func TestClose_ConcurrentCalls(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) { useRealTime(cfg) }))
	rng := harness.Rand(t)
	var released, late int32
	const rounds = 4
	for round := range rounds {
		kill := round%2 == 1
		s := &stopRace{t: t, c: c, round: round, n: c.Node(1), node: c.Node(1).Coordinator(), acquired: make(chan *coordinator.Lease, 4)}
		remote := c.Node(2).Acquire(t, s.key("taken"))
		for group := 1; group <= harness.Groups; group++ {
			for _, prefix := range []string{"a", "b"} {
				s.leases = append(s.leases, s.n.Acquire(t, c.KeyIn(group, s.key(prefix))))
			}
		}
		calls := s.calls(rng, kill)
		begin, done := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			harness.Parallel(len(calls), func(i int) {
				<-begin
				calls[i]()
			})
		}()
		close(begin)
		harness.Receive(t, done)
		close(s.acquired)
		for lease := range s.acquired {
			require.ErrorIs(t, lease.Err(), coordinator.ErrClosed)
		}
		harness.RequireClosed(t, s.node)
		require.NoError(t, s.node.Status().Err)
		if !kill {
			for _, lease := range s.leases {
				next := c.Node(3).Acquire(t, lease.Key())
				require.Greater(t, next.Token(), lease.Token())
				harness.Release(t, next)
			}
			c.Node(3).WaitQueueLen(t, remote.Key(), 0)
		}
		harness.RequireHeld(t, remote)
		s.n.Restart()
		released, late = released+s.released.Load(), late+s.late.Load()
	}
	t.Logf("%d releases won the race, %d lost", released, late)
}
