package statemachine

import (
	"fmt"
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
	for name, atOnce := range map[string]int{"sequential": 1, "burst": 100_000} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t)
			g.send(1)
			stored := make(map[string]string)
			applyChanges(stored, g.m.TakeChanges())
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
				applyChanges(stored, g.m.TakeChanges())
			}
			require.Equal(t, Stats{Sessions: members}, g.m.Stats())
			require.Equal(t, uint64(keys), g.m.Meta().Counter)
			require.Len(t, stored, 1+members)
			require.Equal(t, recordMap(g.m), stored)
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
	stored := make(map[string]string)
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
		if n%3 == 0 { // other sessions are deleted before they are stored
			applyChanges(stored, g.m.TakeChanges())
		}
		if n%2 == 0 {
			g.send(id, CloseSession{})
		} else {
			g.control(g.expire(id, time.Hour))
		}
	}
	applyChanges(stored, g.m.TakeChanges())
	require.Less(t, int(testutil.HeapBytes())-before, 128<<10, "retained heap bytes")
	require.Equal(t, Stats{Sessions: members + maxSessions}, g.m.Stats())
	require.Equal(t, recordMap(g.m), stored)
	require.NoError(t, g.m.Check())
}

// leaseBytes is the expected memory per single-key lease: a 128-byte request, a
// 16-byte key and two map entries.
const leaseBytes = 202

func TestMachine_MemoryPerLease(t *testing.T) {
	skipIfCheckingInvariants(t)
	const leases, batch = 200_000, 1000
	g := newGroup(t)
	before := int(testutil.HeapBytes())
	for first := 1; first <= leases; first += batch {
		var commands []Command
		for i := first; i < first+batch; i++ {
			commands = append(commands, acquire(Seq(i), fmt.Sprintf("invoice:%08d", i)))
		}
		g.send(1, commands...)
		g.m.TakeChanges()
	}
	each := (int(testutil.HeapBytes()) - before) / leases
	t.Logf("%d bytes per lease", each)
	require.Less(t, each, leaseBytes*115/100)
	runtime.KeepAlive(g)
}

// Canceling from the middle of a queue takes constant time. A linear search would
// make the long queue slower by orders of magnitude.
func TestCancel_CostIndependentOfQueueLength(t *testing.T) {
	testutil.Nightly(t)
	skipIfCheckingInvariants(t)
	const waiters, tries = 100_000, 3 // retry to tolerate a loaded machine
	for try := 1; ; try++ {
		short := timeCancels(t, waiters/10, 10)
		long := timeCancels(t, 1, waiters)
		t.Logf("in queues of 10: %v, in one queue of %d: %v", short, waiters, long)
		if long < 20*short+time.Second {
			return
		}
		require.Less(t, try, tries, "long queue took %v", long)
	}
}

// timeCancels builds queues of equal length and returns the time needed to cancel
// all waiters, starting in the middle.
func timeCancels(t *testing.T, keys, length int) time.Duration {
	g := newGroup(t)
	seq := Seq(0)
	for k := range keys {
		name := fmt.Sprintf("key-%d", k)
		g.send(1, acquire(Seq(k+1), name))
		for first := 0; first < length; first += MaxCommands {
			var commands []Command
			for range min(MaxCommands, length-first) {
				seq++
				commands = append(commands, waitFor(seq, name))
			}
			g.send(2, commands...)
		}
	}
	require.Equal(t, Stats{Sessions: members, Leases: keys, Waiters: keys * length, Keys: keys, LongestQueue: length}, g.m.Stats())
	start := time.Now()
	for i := range seq {
		g.send(2, Cancel{Seq: (seq/2+i)%seq + 1})
	}
	took := time.Since(start)
	require.Equal(t, Stats{Sessions: members, Leases: keys, Keys: keys}, g.m.Stats())
	require.NoError(t, g.m.Check())
	return took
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
		require.Len(t, events, 2)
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
	g.m.TakeChanges()
	m, err := Load(testBootstrap, sequence(recordsOf(g.m)))
	require.NoError(t, err)
	require.Equal(t, waiters-1, m.Stats().Waiters)
	require.Equal(t, 1, m.keys.peak)
}
