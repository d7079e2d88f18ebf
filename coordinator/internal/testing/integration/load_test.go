package integration

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// A key's record is deleted by its last release. Requests that race with the
// deletion must neither share the key nor miss their grant.
func TestLoad_KeyRecordChurn(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	ctx := harness.Context(t)
	guard := token.NewGuard()
	const callers, keys, minCount = 8, 3, 30
	var holders [keys]atomic.Int64
	var free, locked atomic.Int64
	harness.Parallel(callers, func(i int) {
		node := c.Node(i%2 + 1).Coordinator()
		// Continue until TryAcquire has often found the key both free and locked.
		for round := 0; round < minCount || free.Load() < minCount || locked.Load() < minCount; round++ {
			k := (i + round) % keys
			key := fmt.Sprint("key ", k)
			acquireFn := node.Acquire
			if round%2 == 0 {
				acquireFn = node.TryAcquire
			}
			lease, err := acquireFn(ctx, key)
			switch {
			case errors.Is(err, coordinator.ErrLocked):
				locked.Add(1)
				continue
			case round%2 == 0 && errors.Is(err, coordinator.ErrUnavailable):
				continue // possible under CPU load
			case err != nil:
				t.Errorf("round %d of caller %d: %v", round, i, err)
				return
			case round%2 == 0:
				free.Add(1)
			}
			if n := holders[k].Add(1); n != 1 {
				t.Errorf("%d holders of %s", n, key)
			}
			if err := guard.Accept(key, lease.Token()); err != nil {
				t.Errorf("token %v of %s: %v", lease.Token(), key, err)
			}
			holders[k].Add(-1)
			if err := lease.Release(ctx); err != nil {
				t.Errorf("release: %v", err)
				return
			}
		}
	})
	require.GreaterOrEqual(t, free.Load(), int64(minCount))
	require.GreaterOrEqual(t, locked.Load(), int64(minCount))
	c.WaitIdle(t)
}

// The cost of a release does not depend on the queue length.
func TestLoad_NoThunderingHerd(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	c := harness.New(t, 3, harness.StableLeaders())
	const waiters, releases = 1000, 200
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	lease := c.Node(2).Acquire(t, "key")
	granted := make(chan *coordinator.Lease, waiters)
	done := make(chan struct{})
	go func() {
		defer close(done)
		harness.Parallel(waiters, func(i int) {
			l, err := c.Node(i%3+1).Coordinator().Acquire(ctx, "key")
			if err == nil {
				granted <- l
			} else if ctx.Err() == nil {
				t.Errorf("acquire: %v", err)
			}
		})
	}()
	c.Node(1).WaitQueueLen(t, "key", waiters)
	index, sent := c.Node(2).GroupStatus("key").AppliedIndex, framesSent(c)
	for range releases {
		harness.Release(t, lease)
		lease = <-granted
		require.Empty(t, granted)
	}
	index, sent = c.Node(2).GroupStatus("key").AppliedIndex-index, framesSent(c)-sent
	cancel()
	<-done
	t.Logf("%d releases with %d waiters: %d entries, %d frames", releases, waiters, index, sent)
	// Expect one entry per release, plus retries. Notifying every waiter would exceed
	// the frame limit tenfold.
	require.LessOrEqual(t, index, uint64(releases*5/4))
	require.Less(t, sent, uint64(releases*waiters/10))
	harness.Release(t, lease)
	c.WaitIdle(t)
}

// Replica state does not grow with the number of distinct keys ever used.
func TestLoad_ReleasedKeysLeaveNoState(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	c := harness.New(t, 3, locktest.WithSnapshotEntries(20))
	const workers, perWorker = 150, 8
	keys := 0
	useNewKeys := func() {
		harness.Parallel(workers, func(w int) {
			node := c.Node(w%2 + 1).Coordinator()
			for i := range perWorker {
				lease, err := node.Acquire(harness.Context(t), fmt.Sprintf("customer/%08d/billing", keys+w*perWorker+i))
				if err == nil {
					err = lease.Release(context.Background())
				}
				if err != nil {
					t.Errorf("acquire and release: %v", err)
					return
				}
			}
		})
		keys += workers * perWorker
	}
	last := make(map[int]token.Token)
	requireIncrease := func(node int) {
		t.Helper()
		for group := 1; group <= locktest.Groups; group++ {
			lease := c.Node(node).Acquire(t, c.KeyIn(group, "lasting"))
			require.Greater(t, lease.Token(), last[group])
			last[group] = lease.Token()
			harness.Release(t, lease)
		}
		c.WaitIdle(t)
	}
	useNewKeys()
	requireIncrease(3)
	base := stateLines(c)

	// Node 3 misses more keys and catches up from a snapshot.
	c.Node(3).Kill()
	installed := c.Node(3).Stats().SnapshotsInstalled
	for range 3 {
		useNewKeys()
	}
	c.Node(1).CompactLogs(t)
	c.Node(3).Restart()
	require.NoError(t, c.WaitReady(harness.Context(t)))
	requireIncrease(3)
	require.GreaterOrEqual(t, c.Node(3).Stats().SnapshotsInstalled, installed+locktest.Groups)
	require.Equal(t, base, stateLines(c), "after %d keys", keys)
	require.Greater(t, last[1], token.Token(keys/locktest.Groups/2))

	// The state is also unchanged after loading it from disk.
	harness.Parallel(3, func(i int) { c.Node(i + 1).Kill() })
	for _, n := range c.Nodes() {
		n.Restart()
	}
	require.NoError(t, c.WaitReady(harness.Context(t)))
	requireIncrease(1)
	require.Equal(t, base, stateLines(c))
}

// stateLines returns the total number of lines in all replicas' dumps. It omits
// sessions, because each crash leaves one behind.
func stateLines(c *harness.Cluster) int {
	lines := 0
	for group := 1; group <= locktest.Groups; group++ {
		for _, d := range c.Dumps(group) {
			lines += strings.Count(d.Text, "\n") - strings.Count(d.Text, "\nsession ")
		}
	}
	return lines
}

// randomRun applies random operations and faults to a cluster, and tracks the
// leases that callers hold.
type randomRun struct {
	t       *testing.T
	c       *harness.Cluster
	rng     *rand.Rand
	keys    []string
	pending []*harness.Pending
	leases  []*coordinator.Lease
	down    *harness.Node // nil if all nodes are running
	counts  struct{ granted, released, canceled, lost, stopped int }
}

// After random operations, crashes and pauses, the replicas must list exactly the
// leases that callers hold.
func TestLoad_ReplicasMatchHeldLeases(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	r := &randomRun{t: t, c: harness.New(t, 3), rng: harness.Rand(t)}
	for i := range 40 {
		r.keys = append(r.keys, fmt.Sprintf("key-%d", i))
	}
	for step := range 500 {
		r.step(step)
	}
	r.expireCrashed()
	r.settle()
	t.Logf("%+v", r.counts)
	require.NotZero(t, r.counts.granted)
	require.NotZero(t, r.counts.released)
	require.NotZero(t, r.counts.canceled)
	require.NotZero(t, r.counts.lost)
	require.Equal(t, 8, r.counts.stopped)
	r.compare()
	r.expireAll()
}

func (r *randomRun) step(step int) {
	switch step % 60 {
	case 20:
		r.down = r.c.Node(r.rng.IntN(3) + 1)
		r.counts.stopped++
		if r.counts.stopped%2 == 0 {
			r.down.Close()
			break
		}
		r.down.Acquire(r.t, fmt.Sprint("orphan-", step))
		r.down.Kill()
	case 40:
		r.down.Restart()
		r.down = nil
	}
	r.collect()
	switch n := r.rng.IntN(20); {
	case n < 12:
		node := r.c.Node(r.rng.IntN(3) + 1)
		if node == r.down {
			return
		}
		ttl := []time.Duration{locktest.MinTTL, locktest.TTL, harness.TTL}[r.rng.IntN(3)]
		r.pending = append(r.pending, node.StartAcquire(r.t, r.keys[r.rng.IntN(len(r.keys))], coordinator.WithTTL(ttl)))
	case n < 16 && len(r.leases) > 0:
		r.release(r.rng.IntN(len(r.leases)))
	case n < 18 && len(r.pending) > 0:
		r.pending[r.rng.IntN(len(r.pending))].Cancel()
		r.counts.canceled++
	case n == 18:
		// Simulate a pause that expires the short leases.
		r.c.Advance(locktest.TTL, r.rng.IntN(3)+1)
	}
}

// collect moves granted requests to r.leases and drops lost leases.
func (r *randomRun) collect() {
	r.pending = slices.DeleteFunc(r.pending, func(l *harness.Pending) bool {
		if !l.Returned() {
			return false
		}
		if lease, err := l.Result(); err == nil {
			r.counts.granted++
			r.leases = append(r.leases, lease)
		}
		return true
	})
	r.leases = slices.DeleteFunc(r.leases, func(l *coordinator.Lease) bool {
		lost := !l.Held()
		if lost {
			r.counts.lost++
		}
		return lost
	})
}

func (r *randomRun) release(i int) {
	lease := r.leases[i]
	r.leases = slices.Delete(r.leases, i, i+1)
	switch err := lease.Release(harness.Context(r.t)); {
	case err == nil, errors.Is(err, coordinator.ErrUnavailable): // continues in the background
		r.counts.released++
	case !errors.Is(err, coordinator.ErrLeaseLost):
		r.t.Errorf("release: %v", err)
	}
}

// expireCrashed lets two TTLs pass while the running nodes renew their leases.
func (r *randomRun) expireCrashed() {
	for range 8 {
		r.c.SyncAndAdvance(r.t, harness.TTL/4, 1, 2, 3)
		r.collect()
		for _, lease := range r.leases {
			_ = lease.EnsureRemaining(harness.Context(r.t), harness.TTL*85/100) // fails for short leases
		}
	}
}

// settle cancels all pending requests and waits until only held leases remain.
func (r *randomRun) settle() {
	r.t.Helper()
	require.Nil(r.t, r.down)
	ctx := harness.Context(r.t)
	require.NoError(r.t, r.c.WaitReady(ctx))
	for _, l := range r.pending {
		l.Cancel()
		<-l.Done()
	}
	r.c.WaitFor(r.t, func() bool {
		r.collect()
		open := 0
		for _, n := range r.c.Nodes() {
			status := n.Status()
			if open += status.Requests; countLeases(status.Groups) != len(r.leases) {
				return false
			}
		}
		return open == len(r.leases)
	})
	require.Empty(r.t, r.pending)
}

// compare checks every node's view against the held leases. It starts over if a
// short lease expires during the check.
func (r *randomRun) compare() {
	r.t.Helper()
	for {
		lost := r.counts.lost
		require.NoError(r.t, r.c.WaitEqualDumps(harness.Context(r.t)))
		groups := r.c.Node(1).Status().Groups
		found := make(map[*harness.Node][]coordinator.KeyInfo)
		for _, n := range r.c.Nodes() {
			for _, key := range r.keys {
				found[n] = append(found[n], n.Inspect(r.t, key))
			}
		}
		if r.settle(); r.counts.lost == lost {
			r.requireMatch(groups, found)
			return
		}
	}
}

func (r *randomRun) requireMatch(groups []coordinator.GroupStatus, found map[*harness.Node][]coordinator.KeyInfo) {
	r.t.Helper()
	held := make(map[string]token.Token)
	for _, l := range r.leases {
		held[l.Key()] = l.Token()
	}
	for _, g := range groups {
		require.Zero(r.t, g.Waiters)
	}
	require.Len(r.t, held, countLeases(groups))
	for _, infos := range found {
		for _, info := range infos {
			require.Empty(r.t, info.Waiters)
			if info.Holder == nil {
				require.NotContains(r.t, held, info.Key)
				continue
			}
			require.Equal(r.t, held[info.Key], info.Holder.Token, "token of %q", info.Key)
		}
	}
}

func countLeases(groups []coordinator.GroupStatus) (leases int) {
	for _, g := range groups {
		leases += g.Leases
	}
	return leases
}

// expireAll kills a holder and checks that no state remains after three TTLs.
func (r *randomRun) expireAll() {
	r.t.Helper()
	c := r.c
	for i := range 3 {
		c.Node(1).Acquire(r.t, c.KeyIn(i+1, "last"))
	}
	expiries := c.Stats().ExpiriesProposed
	c.Node(1).Kill()
	for range 3 {
		c.SyncAndAdvance(r.t, harness.TTL, 2, 3)
	}
	c.WaitFor(r.t, func() bool {
		return countLeases(c.Node(2).Status().Groups)+countLeases(c.Node(3).Status().Groups) == 0
	})
	require.Greater(r.t, c.Stats().ExpiriesProposed, expiries)
	c.WaitIdle(r.t)
}
