package statemachine

import (
	"fmt"
	"reflect"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// skipIfCheckingInvariants skips a test whose state is too large to check after
// every batch.
func skipIfCheckingInvariants(t *testing.T) {
	t.Helper()
	if checkInvariants {
		t.Skip("too slow with the invariants build tag")
	}
}

// G11: released keys occupy neither records nor memory.
func TestMachine_FreesReleasedKeys(t *testing.T) {
	skipIfCheckingInvariants(t)
	const batch = 1000
	keys := testutil.ByTier(50_000, 100_000, 1_000_000)
	for name, atOnce := range map[string]int{"sequential": 1, "burst": MaxSessionRequests} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t)
			g.send(1)
			before := int(testutil.HeapBytes())
			acquired, released := 0, 0
			commands := make([]Command, 0, 2*batch)
			for released < keys {
				commands = commands[:0]
				for len(commands) < batch && released < keys {
					if acquired < keys && acquired-released < atOnce {
						acquired++
						commands = append(commands, acquire(Seq(acquired), fmt.Sprintf("key-%d", acquired)))
						continue
					}
					// Release the held keys before acquiring more.
					for acquired > released && len(commands) < 2*batch {
						released++
						commands = append(commands, Release{Seq: Seq(released)})
						if atOnce == 1 {
							break
						}
					}
				}
				g.send(1, commands...)
			}
			require.Equal(t, Stats{Sessions: members}, g.m.Stats())
			require.Equal(t, uint64(keys), g.m.Meta().Counter)
			require.Empty(t, valuesOf(g.m.Snapshot()).requests)
			require.Less(t, int(testutil.HeapBytes())-before, 1<<20, "retained heap bytes")
			runtime.KeepAlive(g)
		})
	}
}

// G11: records and memory level off while short-lived clients come and go. Half
// of them close their session, and the others leave a lease to expire.
func TestMachine_BoundedUnderSessionChurn(t *testing.T) {
	skipIfCheckingInvariants(t)
	const maxSessions, warmup = 64, 1000
	g := newGroup(t)
	before := 0
	for n := range testutil.ByTier[uint64](20_000, 50_000, 1_000_000) {
		if n == warmup {
			before = int(testutil.HeapBytes())
		}
		name := fmt.Sprint("app-", n)
		id := g.open(OpenSession{
			Owner: owner(members + 1 + n), Process: Process{Client: "app", Instance: name}, MaxSessions: maxSessions, MaxBytes: 1000,
		})
		require.IsType(t, Granted{}, g.send(id, acquire(1, name))[0])
		if n%2 == 0 {
			g.send(id, CloseSession{})
		} else {
			g.control(g.expire(id, time.Hour))
		}
	}
	require.Less(t, int(testutil.HeapBytes())-before, 128<<10, "retained heap bytes")
	require.Equal(t, Stats{Sessions: members + maxSessions}, g.m.Stats())
	require.NoError(t, g.m.Check())
}

// leaseBytes is the expected memory per single-key lease: a 128-byte request, a
// 16-byte key, two map entries and an entry in the ordered index.
const leaseBytes = 240

func TestMachine_MemoryPerLease(t *testing.T) {
	skipIfCheckingInvariants(t)
	require.LessOrEqual(t, reflect.TypeFor[request]().Size(), uintptr(128))
	const leases, batch = 50_000, 1000
	g := newGroup(t)
	before := int(testutil.HeapBytes())
	for first := 1; first <= leases; first += batch {
		var commands []Command
		for i := first; i < first+batch; i++ {
			commands = append(commands, acquire(Seq(i), fmt.Sprintf("invoice:%08d", i)))
		}
		g.send(1, commands...)
	}
	each := (int(testutil.HeapBytes()) - before) / leases
	t.Logf("%d bytes per lease", each)
	require.Less(t, each, leaseBytes*115/100)
	runtime.KeepAlive(g)
}

// A linear search would make the long queue slower by orders of magnitude.
func TestApply_CostIndependentOfQueueLength(t *testing.T) {
	testutil.Nightly(t)
	skipIfCheckingInvariants(t)
	for name, c := range map[string]struct{ holders, waiters Mode }{
		"writers":                {Exclusive, Exclusive},
		"readers":                {Shared, Shared},
		"writers behind readers": {Shared, Exclusive},
		"semaphore":              {Semaphore, Semaphore},
	} {
		const n = MaxKeyRequests / 2 // two sets of requests share the key
		short, long := queueCost(t, c.holders, c.waiters, n/10, 10), queueCost(t, c.holders, c.waiters, 1, n)
		t.Logf("%s: %v in queues of 10, %v in one queue of %d", name, short, long, n)
		require.Less(t, long, 10*short+time.Second, name)
	}
}

// queueCost returns the CPU time needed to add n requests in each of two modes to every
// key, cancel half of the second set from the middle of the queue, and release the rest.
func queueCost(t *testing.T, first, second Mode, keys int, n Seq) time.Duration {
	g := newGroup(t)
	var o Options
	if first == Semaphore {
		o = Options{Permits: 1, Capacity: uint32(n)}
	}
	start := testutil.CPUTime()
	each := func(id SessionID, count Seq, command func(Seq, string) Command) {
		for k, key := range manyKeys(keys) {
			for i := range count {
				g.apply(g.batch(id, command(Seq(k)*n+i+1, key)))
			}
		}
	}
	release := func(seq Seq, _ string) Command { return Release{Seq: seq} }
	each(1, n, func(seq Seq, key string) Command { return inMode(waitFor(seq, key), first, o) })
	each(2, n, func(seq Seq, key string) Command { return inMode(waitFor(seq, key), second, o) })
	require.Equal(t, 2*keys*int(n), g.m.Stats().Leases+g.m.Stats().Waiters)
	each(2, n/2, func(seq Seq, _ string) Command { return Cancel{Seq: seq + n/4} })
	each(1, n, release)
	each(2, n, release)
	require.Equal(t, Stats{Sessions: members}, g.m.Stats())
	return testutil.CPUTime() - start
}

func TestMultiKey_LongQueueWithMaxClaims(t *testing.T) {
	skipIfCheckingInvariants(t)
	g := newGroup(t)
	keys := manyKeys(MaxClaims)
	g.send(1, acquire(1, keys...))
	for seq := Seq(1); seq <= 200; seq++ {
		g.send(2, waitFor(seq, keys...))
	}
	for seq := Seq(1); seq <= 200; seq++ {
		var events []Event
		if seq == 1 {
			events = g.send(1, Release{Seq: 1})
		} else {
			events = g.send(2, Release{Seq: seq - 1})
		}
		require.Equal(t, leaseID(2, seq), events[1].(Granted).Lease)
		require.Len(t, only[Granted](events), 1)
	}
	require.NoError(t, g.m.Check())
}

func TestTable_ShrinksUnusedCapacity(t *testing.T) {
	var keys table[int, int]
	keys.reserve(1_000_000)
	keys.put(1, 1)
	require.Equal(t, 1_000_000, keys.peak)
	keys.put(2, 2)
	keys.remove(1)
	require.Equal(t, 1, keys.peak, "table was not rebuilt")
	_, found := keys.get(2)
	require.True(t, found)
}

func TestLoad_SizesKeyTableByHeldKeys(t *testing.T) {
	skipIfCheckingInvariants(t)
	g := newGroup(t)
	const waiters = 5000
	for seq := range Seq(waiters) {
		g.send(1, waitFor(seq+1, "key"))
	}
	m, err := Load(testBootstrap, g.m.Snapshot())
	require.NoError(t, err)
	require.Equal(t, waiters-1, m.Stats().Waiters)
	require.Equal(t, 1, m.keys.peak)
}
