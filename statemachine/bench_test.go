package statemachine

import (
	"fmt"
	"math"
	"runtime"
	"testing"
	"time"

	"github.com/palisade-go/palisade/internal/testutil"
)

// fill returns a machine in which session 1 holds the given number of single-key
// leases.
func fill(t testing.TB, leases int) *Machine {
	const each = 1000
	g := newGroup(t)
	const perSession = 50 * each // below MaxSessionRequests
	var session SessionID
	for first := 1; first <= leases; first += each {
		if first%perSession == 1 {
			session = g.open(OpenSession{Owner: owner(members + uint64(first)), Process: Process{Node: 1}, MaxSessions: math.MaxInt32})
		}
		var commands []Command
		for i := first; i < min(first+each, leases+1); i++ {
			commands = append(commands, acquire(Seq(i), fmt.Sprintf("customer/%08d/billing", i)))
		}
		g.send(session, commands...)
	}
	return g.m
}

// forEachSize runs a benchmark on a small and a large number of leases.
func forEachSize(b *testing.B, run func(b *testing.B, leases int)) {
	for _, leases := range []int{10_000, 1_000_000} {
		b.Run(fmt.Sprintf("leases=%d", leases), func(b *testing.B) { run(b, leases) })
	}
}

// cpuTimer accumulates CPU time, including garbage collection. It is less
// sensitive to other load than wall time.
type cpuTimer struct{ from, sum time.Duration }

func (m *cpuTimer) start() { m.from = testutil.CPUTime() }
func (m *cpuTimer) stop()  { m.sum += testutil.CPUTime() - m.from }

// report reports the CPU time per lease and iteration.
func (m *cpuTimer) report(b *testing.B, leases int) {
	b.ReportMetric(float64(m.sum.Nanoseconds())/float64(b.N)/float64(leases), "cpu-ns/lease")
}

// BenchmarkHeap measures the memory per lease, including its key, and per waiter.
func BenchmarkHeap(b *testing.B) {
	b.Run("lease", func(b *testing.B) {
		const leases = 200_000
		for range b.N {
			before := int(testutil.HeapBytes())
			m := fill(b, leases)
			b.ReportMetric(float64(int(testutil.HeapBytes())-before)/leases, "B/lease")
			runtime.KeepAlive(m)
		}
	})
	b.Run("waiter", func(b *testing.B) {
		const waiters = 50_000
		for range b.N {
			g := newGroup(b)
			g.send(1, acquire(1, "key"))
			before := int(testutil.HeapBytes())
			for seq := Seq(2); seq < waiters+2; seq++ {
				g.send(2, waitFor(seq, "key"))
			}
			b.ReportMetric(float64(int(testutil.HeapBytes())-before)/waiters, "B/waiter")
			runtime.KeepAlive(g)
		}
	})
}

// BenchmarkApply acquires and releases 1,000 leases in two batches.
func BenchmarkApply(b *testing.B) { benchmarkApply(b, newGroup(b)) }

// BenchmarkKeys reads a page of keys.
func BenchmarkKeys(b *testing.B) {
	const pageSize = 256
	forEachSize(b, func(b *testing.B, leases int) {
		m := fill(b, leases)
		from := fmt.Sprintf("customer/%08d", leases/2)
		for b.Loop() {
			var page []KeySummary
			for key := range m.Keys(from) {
				summary, _ := m.KeySummary(key, 0)
				page = append(page, summary)
				if len(page) == pageSize {
					break
				}
			}
		}
	})
}

func benchmarkApply(b *testing.B, g *group) {
	const leases = 1000
	names := make([]string, leases)
	for i := range names {
		names[i] = fmt.Sprintf("customer/%08d/billing", i)
	}
	seq := Seq(0)
	var cpu cpuTimer
	b.ReportAllocs()
	b.ResetTimer()
	cpu.start()
	for range b.N {
		acquires, releases := make([]Command, leases), make([]Command, leases)
		for i := range leases {
			seq++
			acquires[i], releases[i] = acquire(seq, names[i]), Release{Seq: seq}
		}
		g.send(1, acquires...)
		g.send(1, releases...)
	}
	cpu.stop()
	cpu.report(b, leases)
}

// BenchmarkBatch encodes and decodes a batch of 1,000 acquires.
func BenchmarkBatch(b *testing.B) {
	const leases = 1000
	batch := Batch{Session: 1, Number: 1}
	for i := range leases {
		batch.Commands = append(batch.Commands, acquire(Seq(i+1), fmt.Sprintf("customer/%08d/billing", i)))
	}
	data, err := AppendBatch(nil, batch)
	if err != nil {
		b.Fatal(err)
	}
	b.Run("encode", func(b *testing.B) {
		var cpu cpuTimer
		b.ReportAllocs()
		cpu.start()
		for range b.N {
			if data, err = AppendBatch(data[:0], batch); err != nil {
				b.Fatal(err)
			}
		}
		cpu.stop()
		cpu.report(b, leases)
	})
	b.Run("decode", func(b *testing.B) {
		var cpu cpuTimer
		b.ReportAllocs()
		cpu.start()
		for range b.N {
			if _, err := DecodeBatch(data); err != nil {
				b.Fatal(err)
			}
		}
		cpu.stop()
		cpu.report(b, leases)
	})
}

// BenchmarkSnapshot measures how long a snapshot keeps a replica from applying entries.
func BenchmarkSnapshot(b *testing.B) {
	forEachSize(b, func(b *testing.B, leases int) {
		m := fill(b, leases)
		b.ReportAllocs()
		for b.Loop() {
			m.Snapshot()
		}
	})
}

// BenchmarkLoad measures the restore of a machine at startup.
func BenchmarkLoad(b *testing.B) {
	forEachSize(b, func(b *testing.B, leases int) {
		snapshot := fill(b, leases).Snapshot()
		var cpu cpuTimer
		b.ReportAllocs()
		b.ResetTimer()
		for range b.N {
			runtime.GC() // collect the previous machine
			cpu.start()
			m, err := Load(testBootstrap, snapshot)
			cpu.stop()
			if err != nil {
				b.Fatal(err)
			}
			if n := m.Stats().Leases; n != leases {
				b.Fatalf("got %d leases, want %d", n, leases)
			}
		}
		cpu.report(b, leases)
	})
}

// BenchmarkExpire measures the removal of a crashed process's leases.
func BenchmarkExpire(b *testing.B) {
	forEachSize(b, func(b *testing.B, leases int) {
		var cpu cpuTimer
		b.ReportAllocs()
		for range b.N {
			b.StopTimer()
			g := &group{t: b, m: fill(b, leases)}
			runtime.GC()
			b.StartTimer()
			cpu.start()
			for more := true; more; {
				more = len(g.control(g.expire(1, time.Hour))) > 0
			}
			cpu.stop()
			if n := g.m.Stats().Leases; n != 0 {
				b.Fatalf("%d leases are left", n)
			}
		}
		cpu.report(b, leases)
	})
}
