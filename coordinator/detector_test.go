package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

// nestedLoad is many nested calls of one process, which wait until the test ends.
type nestedLoad struct {
	t       testing.TB
	c       *coordinator.Coordinator
	calls   sync.WaitGroup
	victims chan error
}

func newNestedLoad(t testing.TB, c *coordinator.Coordinator) *nestedLoad {
	l := &nestedLoad{t: t, c: c, victims: make(chan error, 1)}
	t.Cleanup(l.calls.Wait)
	return l
}

func (l *nestedLoad) acquire(key string, opts ...coordinator.AcquireOption) *coordinator.Lease {
	lease, err := l.c.Acquire(l.t.Context(), key, opts...)
	require.NoError(l.t, err)
	l.t.Cleanup(func() { _ = lease.ReleaseAsync() })
	return lease
}

// nest starts a call for key that is nested in outer. A victim keeps outer.
func (l *nestedLoad) nest(outer *coordinator.Lease, key string, opts ...coordinator.AcquireOption) {
	l.calls.Go(func() {
		ctx, cancel := outer.Bind(l.t.Context())
		defer cancel()
		err := l.c.Do(ctx, key, func(context.Context, *coordinator.Lease) error { return nil }, opts...)
		if errors.Is(err, coordinator.ErrWouldDeadlock) {
			select {
			case l.victims <- err:
			default:
				l.t.Error("a second call is a victim")
			}
		}
	})
}

// pool makes n workers hold a semaphore's permits and wait for a busy key, while n more hold keys
// of their own and wait for a permit.
func (l *nestedLoad) pool(n int) {
	permit := coordinator.WithPermits(1, n)
	l.acquire("busy")
	for range n {
		l.nest(l.acquire("pool", permit), "busy")
	}
	for i := range n {
		l.nest(l.acquire(fmt.Sprint("own/", i)), "pool", permit)
	}
}

// chain makes each of n calls wait for the caller of the next. The last key's holder does not wait.
func (l *nestedLoad) chain(n int) { l.link(n, n+1) }

// ring is like chain, but the last call waits for the first caller.
func (l *nestedLoad) ring(n int) { l.link(n, n) }

func (l *nestedLoad) link(calls, keys int) {
	leases := make([]*coordinator.Lease, keys)
	for i := range leases {
		leases[i] = l.acquire(fmt.Sprint("link/", i))
	}
	for i := range calls {
		l.nest(leases[i], leases[(i+1)%keys].Key())
	}
}

var nestedShapes = map[string]func(*nestedLoad, int){"pool": (*nestedLoad).pool, "chain": (*nestedLoad).chain, "ring": (*nestedLoad).ring}

// A round reads each queue a fixed number of times. If each call read the queues that it depends
// on, ten times the calls would read a hundred times the bytes.
func TestDetector_GrowsLinearly(t *testing.T) {
	for name, shape := range nestedShapes {
		bytesRead := func(n int) (bytes uint64) {
			synctest.Test(t, func(t *testing.T) {
				c := harness.New(t, 1)
				client := c.AddClient()
				load := newNestedLoad(t, client.Coordinator())
				shape(load, n)
				time.Sleep(deadlock.Timeout / 2) // the calls are queued, and no round has begun
				before := c.Traffic(1, client.ID()).Bytes
				time.Sleep(2 * deadlock.Timeout)
				bytes = c.Traffic(1, client.ID()).Bytes - before
				require.Equal(t, name == "ring", len(load.victims) == 1, name)
			})
			return bytes
		}
		few, many := bytesRead(50), bytesRead(500)
		t.Logf("%s: %d and %d bytes", name, few, many)
		assert.Greater(t, many, 5*few, "%s: the rounds must be most of the traffic", name)
		assert.Less(t, many, 15*few, name)
	}
}

// Other calls have started the rounds earlier.
func TestDetector_VictimWaitsForTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		load := newNestedLoad(t, harness.New(t, 1).Node(1).Coordinator())
		load.pool(1)
		time.Sleep(deadlock.Timeout * 3 / 4)
		began := time.Now()
		load.ring(2)
		require.Error(t, harness.Receive(t, load.victims))
		require.InDelta(t, deadlock.Timeout, time.Since(began), float64(2*deadlock.VictimInterval))
	})
}

func TestDetector_UnavailableGroupDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 6, harness.Layout(2, 3), harness.DefaultTimeouts)
		load := newNestedLoad(t, c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.TTL = time.Minute }).Coordinator())
		busy := load.acquire(c.KeyIn(1, "busy"))
		elsewhere := load.acquire(c.KeyIn(2, "elsewhere"))
		load.nest(elsewhere, busy.Key())
		load.nest(load.acquire(c.KeyIn(1, "rival")), elsewhere.Key())
		<-elsewhere.Contended()
		for _, id := range admin.DescribeLocal(c.Node(1).Coordinator()).Groups[1].Voters {
			c.Isolate(int(id))
		}

		for i := range 15 { // the rounds are in different phases
			began := time.Now()
			p, q := load.acquire(c.KeyIn(1, fmt.Sprint("p", i))), load.acquire(c.KeyIn(1, fmt.Sprint("q", i)))
			load.nest(p, q.Key())
			load.nest(q, p.Key())
			require.Error(t, harness.Receive(t, load.victims))
			require.Less(t, time.Since(began), deadlock.Timeout*5/4)
			time.Sleep(deadlock.Timeout / 3)
		}
		require.True(t, elsewhere.Held(), "the group must have been part of every round")
		c.Heal()
	})
}

// BenchmarkDetector reports the CPU time and allocations of all processes for each second that n
// nested calls wait, and the time until a ring is broken. Ten times the calls should cost at most
// 15 times as much.
func BenchmarkDetector(b *testing.B) {
	for _, shape := range []string{"pool", "chain", "ring"} {
		for _, role := range []string{"member", "client"} {
			for _, n := range []int{100, 1000, 2000} {
				b.Run(fmt.Sprintf("%s/%s/%d", shape, role, n), func(b *testing.B) {
					cluster := harness.New(b, 1, harness.DefaultTimeouts)
					node := cluster.Node(1)
					if role == "client" {
						node = cluster.AddClient()
					}
					load := newNestedLoad(b, node.Coordinator())
					nestedShapes[shape](load, n)
					measureDetector(b, load, shape == "ring")
				})
			}
		}
	}
}

func allocatedBytes() uint64 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.TotalAlloc
}

func measureDetector(b *testing.B, load *nestedLoad, deadlocked bool) {
	began := time.Now()
	time.Sleep(deadlock.Timeout / 2) // the calls are queued
	cpu := testutil.CPUTime()
	bytes := allocatedBytes()
	var broken time.Duration
	for b.Loop() {
		if deadlocked && broken == 0 {
			require.Error(b, harness.Receive(b, load.victims))
			broken = time.Since(began)
		}
		_, err := load.c.Inspect(b.Context(), "unrelated")
		require.NoError(b, err)
		time.Sleep(time.Second)
	}
	seconds := b.Elapsed().Seconds()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric((testutil.CPUTime()-cpu).Seconds()*1000/seconds, "cpu-ms/s")
	b.ReportMetric(float64(allocatedBytes()-bytes)/1e6/seconds, "MB/s")
	b.ReportMetric(broken.Seconds(), "s-to-victim")
}
