package fencetest

import (
	"fmt"
	"sync"

	"github.com/palisade-go/palisade/token"
)

// The model knows nothing of floors. If a guard has only one resource, its floor is that resource's
// last pruned fence, so pruning must change no result. Tests with several resources bypass the
// model.

func (t *fixture) prune() {
	t.Helper()
	t.opts.Prune(t.T, t.guard)
}

// expect is like step, but bypasses the model and checks only the effect of c.
func (t *fixture) expect(c call, want effect) {
	t.Helper()
	c = t.call(c)
	if c.observed().effect != want {
		t.failf(c.write.Resource, "%v\nwant: %s", c, want)
	}
}

// After pruning, a stale holder is still rejected, and the last holder and its successor can write.
func testPruneKeepsFloor(t *fixture) {
	t.append(on("list", 5, ""), written)
	t.prune()
	t.append(on("list", 4, ""), stale)
	t.accept(on("list", 4, ""), stale)
	t.read(on("list", 4, ""), stale)
	t.append(on("list", 5, ""), written)
	t.prune()
	t.append(on("list", 6, ""), written)
	t.prune()
	t.append(on("list", 5, ""), stale)
}

func testReopenKeepsFloor(t *fixture) {
	t.append(on("list", 5, ""), written)
	t.prune()
	t.restart()
	t.append(on("list", 4, ""), stale)
	t.append(on("list", 6, ""), written)
}

// A replay succeeds even with a stale token. That token must not become the fence of a pruned
// resource.
func testReplayKeepsFloor(t *fixture) {
	t.append(on("list", 3, "bill"), written)
	t.append(on("list", 5, ""), written)
	t.prune()
	t.append(on("list", 3, "bill"), replayed)
	t.append(on("list", 4, ""), stale)
}

// manyResources is enough for some resources to share a floor in a guard that has a few hundred.
const manyResources = 64

// A floor that resources share must be the highest of their fences, in whatever order they are
// pruned.
func testPruneSharedFloor(t *fixture) {
	var writes []token.Write
	for i, n := range newGenerator(t).Perm(manyResources) {
		w := on(fmt.Sprintf("list %d", i), token.Token(2+n), "")
		t.expect(call{method: accept, write: w}, accepted)
		writes = append(writes, w)
	}
	t.prune()
	for _, w := range writes {
		w.Token--
		t.expect(call{method: accept, write: w}, stale)
	}
}

// A token that no cluster has issued must block only its own resource.
func testPruneKeepsHighFences(t *fixture) {
	for i := range manyResources {
		t.expect(call{method: accept, write: on(fmt.Sprintf("high %d", i), token.Max, "")}, accepted)
	}
	t.prune()
	for i := range manyResources {
		t.expect(call{method: accept, write: on(fmt.Sprintf("new %d", i), 5, "")}, accepted)
	}
	t.expect(call{method: accept, write: on("high 0", 5, "")}, stale)
}

// Pruning must not affect running writes. The tokens of each batch lie on both sides of the fence.
func testConcurrentPrune(t *fixture) {
	const batches = 12
	for batch := range batches {
		var calls []call
		for i := range writers {
			w := on("list", token.Token(1+batch+i%4), "")
			calls = append(calls, call{method: appendEntry, write: w, entry: fmt.Sprintf("entry %d.%d", batch, i)})
		}
		var wg sync.WaitGroup
		t.Cleanup(wg.Wait) // in case prune fails the test
		wg.Go(func() { t.runConcurrently(calls) })
		t.prune()
		wg.Wait()
		if batch%2 == 1 {
			t.prune() // the next batch races to create the fence
		}
	}
	t.checkLinearizable("list")
}
