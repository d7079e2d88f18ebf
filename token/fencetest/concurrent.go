package fencetest

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/token"
)

// writers is the number of concurrent calls per resource. The worst-case cost of
// the linearizability check is exponential in it.
const writers = 12

// testConcurrentCalls makes random calls with overlapping tokens and colliding
// idempotency keys. Calls run in batches, because a writer that ran ahead would
// make all the others stale.
func testConcurrentCalls(t *fixture) {
	const batchesPerRound = 16 // keeps each resource within MaxIdempotencyKeys
	g := newGenerator(t)
	batches := t.opts.Steps / 2 / (writers * listsPerRound)
	counts := make(map[string]int)
	for first := 0; first < batches; first += batchesPerRound {
		lists := listNames(first / batchesPerRound)
		for batch := range min(batchesPerRound, batches-first) {
			var calls []call
			for i := range writers * listsPerRound {
				c := g.call(fmt.Sprintf("entry %d.%d", batch, i))
				c.write = on(lists[i%listsPerRound], token.Token(1+2*batch+g.IntN(4)), g.key(c, 2*batch))
				calls = append(calls, c)
			}
			t.runConcurrently(calls)
		}
		for _, c := range t.calls {
			counts[string(c.observed().effect)]++
		}
		for _, list := range lists {
			t.checkLinearizable(list)
		}
		t.reset()
	}
	t.requireCoverage(counts, string(written), string(stale))
	if !t.opts.NoIdempotencyKeys {
		t.requireCoverage(counts, string(replayed))
	}
}

// The write with the highest token must be last in the list.
func testConcurrentTokens(t *fixture) {
	t.contend(func(i int) call { return call{method: appendEntry, write: on("", token.Token(1+i), "")} })
}

// The highest token must end up as the fence.
func testConcurrentAccepts(t *fixture) {
	t.contend(func(i int) call { return call{method: accept, write: on("", token.Token(1+i), "")} })
}

// No write may be lost.
func testConcurrentSameToken(t *fixture) {
	t.contend(func(int) call { return call{method: appendEntry, write: on("", 5, "")} })
}

// Exactly one write may be applied; the others must be replayed.
func testConcurrentSameKey(t *fixture) {
	t.contend(func(i int) call {
		return call{method: appendEntry, write: on("", token.Token(1+i%3), "bill")}
	})
}

// A reader must not see a write that starts after its token was checked. The
// guard may either delay the write or read from a snapshot.
func testSharedReadIsAtomic(t *fixture) {
	t.append(on("list", 1, ""), written)
	want := t.entries("list")
	write := call{method: appendEntry, write: on("list", 3, ""), entry: t.newEntry()}
	done := make(chan struct{})
	start := sync.OnceFunc(func() {
		go func() {
			defer close(done)
			write = write.run(t.Context(), t.guard)
		}()
	})
	got, err := t.guard.ReadEntries(t.Context(), "list", 2, func() {
		start()
		select {
		case <-done:
		case <-time.After(100 * time.Millisecond): // the write is probably waiting for the read
		}
	})
	start() // in case the read failed early
	<-done
	if err != nil || write.err != nil || !slices.Equal(got, want) {
		t.failf("list", "ReadEntries with token 2 = %q, %v, want %q\nconcurrent call: %v", got, err, want, write)
	}
	t.model.apply(write, write.observed(), false)
}

// contend repeatedly races one call per writer against a fresh resource and checks
// the history. It fills in the resource and entry of each call.
func (t *fixture) contend(newCall func(writer int) call) {
	t.Helper()
	const rounds = 16
	g := newGenerator(t)
	for round := range rounds {
		list := fmt.Sprintf("list %d", round)
		var calls []call
		for _, writer := range g.Perm(writers) {
			c := newCall(writer)
			c.write.Resource = list
			if c.method != accept {
				c.entry = fmt.Sprintf("entry %d", writer)
			}
			calls = append(calls, c)
		}
		t.runConcurrently(calls)
		t.checkLinearizable(list)
	}
}

func (t *fixture) runConcurrently(calls []call) {
	var wg sync.WaitGroup
	start := make(chan struct{})
	for i := range calls {
		wg.Go(func() {
			<-start
			c := &calls[i]
			c.start = t.clock.Add(1)
			*c = c.run(t.Context(), t.guard)
			c.end = t.clock.Add(1)
		})
	}
	close(start)
	wg.Wait()
	slices.SortFunc(calls, func(a, b call) int { return cmp.Compare(a.end, b.end) })
	t.calls = append(t.calls, calls...)
}

func (t *fixture) checkLinearizable(resource string) {
	t.Helper()
	final := state{highest: t.highest(resource), entries: t.entries(resource)}
	if !t.model.linearizable(t.callsFor(resource), final) {
		t.failf(resource, "history is not linearizable: final fence %s, final list %q", final.highest, final.entries)
	}
}
