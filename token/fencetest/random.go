package fencetest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/palisade-go/palisade/token"
)

// Random tests switch to fresh resources every round. That keeps the lists short
// enough to read back after every call.
const (
	stepsPerRound = 120
	listsPerRound = 3
)

func testRandomCalls(t *fixture) {
	g := newGenerator(t)
	seen := make(map[string]int)
	for step := range t.opts.Steps {
		c := g.next(step)
		before := t.model.resources[c.write.Resource].highest
		seen[kindOf(t.compare(c), before)]++
		if step%stepsPerRound == stepsPerRound-1 {
			t.checkAll()
		}
		if t.opts.Reopen != nil && step%(t.opts.Steps/6) == t.opts.Steps/12 {
			t.restart()
			t.checkAll()
		}
	}
	t.requireCoverage(seen, string(written), string(accepted), string(stale),
		string(failed), string(invalid), string(canceled))
	if !t.opts.NoIdempotencyKeys {
		t.requireCoverage(seen, string(replayed), "replayed with a lower token", "replayed with a higher token")
	}
}

// kindOf classifies a call for coverage, given the fence before the call.
func kindOf(c call, before token.Token) string {
	effect := c.observed().effect
	switch {
	case effect == replayed && c.write.Token < before:
		return "replayed with a lower token"
	case effect == replayed && c.write.Token > before:
		return "replayed with a higher token"
	case effect == unknown: // only a failed write can be unknown
		return string(failed)
	}
	return string(effect)
}

// requireCoverage fails a random test that never produced one of the outcomes.
func (t *fixture) requireCoverage(seen map[string]int, kinds ...string) {
	t.Helper()
	for _, kind := range kinds {
		if seen[kind] == 0 {
			t.failf("", "%d steps produced no %q outcome: %v", t.opts.Steps, kind, seen)
		}
	}
}

// generator generates random calls.
type generator struct {
	*rand.Rand
	opts Options
}

func newGenerator(t *fixture) *generator {
	return &generator{Rand: rand.New(rand.NewPCG(t.opts.Seed, 0)), opts: t.opts}
}

// next generates the call for a step. Tokens rise slowly and overlap, like those
// of successive holders whose writes are delayed.
func (g *generator) next(step int) call {
	round := step / stepsPerRound
	offset := step % stepsPerRound
	lists := listNames(round)
	c := g.call(fmt.Sprintf("entry %d", step))
	c.write = on(lists[g.IntN(len(lists))], token.Token(1+offset/12+g.IntN(4)), "")
	// Rare cases occur at fixed steps, so that every run covers them.
	switch step % 40 {
	case 20:
		c.write = badWrites[g.IntN(len(badWrites))]
	case 39:
		c.write.Token = 1000 // above the fence
		c.ctxErr = context.Canceled
	default:
		c.write.IdempotencyKey = g.key(c, 0)
	}
	return c
}

func listNames(round int) []string {
	lists := make([]string, listsPerRound)
	for i := range lists {
		lists[i] = fmt.Sprintf("list %d.%d", round, i)
	}
	return lists
}

// call picks a method and whether the write fails.
func (g *generator) call(entry string) call {
	c := call{method: appendEntry, entry: entry}
	if g.IntN(8) == 0 {
		c.entry = "fail " + entry
	}
	if g.IntN(10) == 0 {
		c.method = accept
		c.entry = ""
	}
	return c
}

// key picks an idempotency key from a small range, or none. Failing writes get no
// key if the guard cannot roll back, because the result of retrying them is
// unspecified.
func (g *generator) key(c call, from int) token.IdempotencyKey {
	const keyRange = 8
	none := g.opts.NoIdempotencyKeys || c.method == accept || c.fails() && g.opts.KeepsFenceOfFailedWrite
	if none || g.IntN(3) == 0 {
		return ""
	}
	return token.IdempotencyKey(fmt.Sprintf("operation %d", from+g.IntN(keyRange)))
}

const (
	scheduleWriters   = 3 // with tokens 1, 2 and 3
	writesPerWriter   = 2
	writesPerSchedule = scheduleWriters * writesPerWriter
)

// testInterleavings runs three writers with two writes each in every order and
// with every choice of idempotency keys. If Options.Steps does not allow for all
// combinations, it samples them evenly.
func testInterleavings(t *fixture) {
	orders := interleavings()
	scripts := allScripts(t.opts)
	all := len(orders) * len(scripts)
	stride := max(1, all*writesPerSchedule/t.opts.Steps)
	first := int(t.opts.Seed % uint64(stride))
	ran := 0
	for i := first; i < all; i += stride {
		ran++
		resource := fmt.Sprintf("list %d", i)
		next := make([]int, scheduleWriters)
		for _, writer := range orders[i%len(orders)] {
			key := scripts[i/len(orders)][writer][next[writer]]
			next[writer]++
			t.compare(call{method: appendEntry, write: on(resource, token.Token(writer+1), key), entry: t.newEntry()})
		}
		t.reset()
	}
	t.Logf("ran %d of %d schedules of %d writes", ran, all, writesPerSchedule)
}

// interleavings returns every order of writes as a sequence of writer indexes.
func interleavings() [][]int {
	var all [][]int
	var extend func(order []int)
	extend = func(order []int) {
		if len(order) == writesPerSchedule {
			all = append(all, slices.Clone(order))
			return
		}
		for writer := range scheduleWriters {
			count := 0
			for _, w := range order {
				if w == writer {
					count++
				}
			}
			if count < writesPerWriter {
				extend(append(order, writer))
			}
		}
	}
	extend(nil)
	return all
}

// script holds the idempotency key of each write.
type script [scheduleWriters][writesPerWriter]token.IdempotencyKey

// allScripts returns every assignment of the keys "", "a" and "b", omitting those
// that only swap "a" and "b".
func allScripts(opts Options) []script {
	if opts.NoIdempotencyKeys {
		return make([]script, 1)
	}
	keys := []token.IdempotencyKey{"", "a", "b"}
	var all []script
	var extend func(s script, n int)
	extend = func(s script, n int) {
		if n == writesPerSchedule {
			all = append(all, s)
			return
		}
		choices := 2 // "b" may appear only after "a"
		for i := range n {
			if s[i/writesPerWriter][i%writesPerWriter] != "" {
				choices = len(keys)
			}
		}
		for _, key := range keys[:choices] {
			s[n/writesPerWriter][n%writesPerWriter] = key
			extend(s, n+1)
		}
	}
	extend(script{}, 0)
	return all
}
