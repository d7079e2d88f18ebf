package fencetest

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/palisade-go/palisade/token"
)

// fixture calls a guard and compares each result with the model. Its methods
// must be called from the test goroutine.
type fixture struct {
	*testing.T
	fatalf func(format string, args ...any) // T.Fatalf, except in the suite's own tests
	guard  Guard
	opts   Options

	model *model
	calls []call
	clock atomic.Int64 // logical time for call.start and call.end
}

func newFixture(t *testing.T, opts Options, g Guard) *fixture {
	return &fixture{T: t, fatalf: t.Fatalf, guard: g, opts: opts, model: newModel(opts)}
}

func on(resource string, t token.Token, key token.IdempotencyKey) token.Write {
	return token.Write{Resource: resource, Token: t, IdempotencyKey: key}
}

func (t *fixture) append(w token.Write, want effect) token.Receipt {
	t.Helper()
	return t.step(call{method: appendEntry, write: w, entry: t.newEntry()}, want)
}

// fail makes a call whose write function returns an error.
func (t *fixture) fail(w token.Write, want effect) {
	t.Helper()
	t.step(call{method: appendEntry, write: w, entry: "fail " + t.newEntry()}, want)
}

func (t *fixture) accept(w token.Write, want effect) {
	t.Helper()
	t.step(call{method: accept, write: w}, want)
}

func (t *fixture) read(w token.Write, want effect) {
	t.Helper()
	t.step(call{method: sharedRead, write: w}, want)
}

func (t *fixture) newEntry() string { return fmt.Sprintf("entry %d", len(t.calls)+1) }

// newEntryFor returns a new entry if the method takes one.
func (t *fixture) newEntryFor(m method) string {
	if m == accept {
		return ""
	}
	return t.newEntry()
}

// step makes a scripted call. If want disagrees with the model, the suite itself
// has a bug.
func (t *fixture) step(c call, want effect) token.Receipt {
	t.Helper()
	if expected := t.model.expect(c); expected.effect != want {
		panic(fmt.Sprintf("fencetest: %v: script expects %s, model expects %s", c, want, expected.effect))
	}
	return t.compare(c).receipt
}

// compare makes a call and checks its outcome, the list and the fence.
func (t *fixture) compare(c call) call {
	t.Helper()
	expected := t.model.expect(c)
	c = t.call(c)
	t.verify(c, expected)
	return c
}

// verify checks the outcome of a call that was made, the list and the fence.
func (t *fixture) verify(c call, expected outcome) {
	t.Helper()
	if !t.model.matches(c, expected) {
		t.failf(c.write.Resource, "%v\nwant: %s", c, expected)
	}
	partial := expected.effect == failed && slices.Contains(t.entries(c.write.Resource), c.entry)
	t.model.apply(c, expected, partial)
	if expected.effect == invalid {
		t.checkAll() // the resource name may be invalid
	} else {
		t.checkResource(c.write.Resource)
	}
}

// call makes and records a call without checking it.
func (t *fixture) call(c call) call {
	ctx := t.Context()
	switch c.ctxErr {
	case context.Canceled:
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		cancel()
	case context.DeadlineExceeded:
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 0)
		defer cancel()
	}
	c.start = t.clock.Add(1)
	c = c.run(ctx, t.guard)
	c.end = t.clock.Add(1)
	recorded := c
	recorded.receipt.Value = bytes.Clone(c.receipt.Value) // the test may overwrite the original
	t.calls = append(t.calls, recorded)
	return c
}

// checkAll calls checkResource for every resource used so far.
func (t *fixture) checkAll() {
	t.Helper()
	for _, resource := range slices.Sorted(maps.Keys(t.model.resources)) {
		t.checkResource(resource)
	}
}

// checkResource compares a resource's list and fence with the model.
func (t *fixture) checkResource(resource string) {
	t.Helper()
	want := t.model.resources[resource]
	t.model.resources[resource] = want // include it in checkAll, even if it is never written
	if got := t.entries(resource); !slices.Equal(got, want.entries) {
		t.failf(resource, "Entries(%s) = %q, want %q", clip(resource), got, want.entries)
	}
	if got := t.highest(resource); got != want.highest {
		t.failf(resource, "Highest(%s) = %s, want %s", clip(resource), got, want.highest)
	}
}

func (t *fixture) entries(resource string) []string {
	t.Helper()
	entries, err := t.guard.Entries(t.Context(), resource)
	if err != nil {
		t.failf(resource, "Entries(%s): %v", clip(resource), err)
	}
	return entries
}

func (t *fixture) highest(resource string) token.Token {
	t.Helper()
	highest, err := t.guard.Highest(t.Context(), resource)
	if err != nil {
		t.failf(resource, "Highest(%s): %v", clip(resource), err)
	}
	return highest
}

func (t *fixture) restart() {
	t.Helper()
	t.guard = t.opts.Reopen(t.T, t.guard)
	if t.guard == nil {
		t.failf("", "Options.Reopen returned nil")
	}
}

// failf fails the test and prints the recent calls for resource.
func (t *fixture) failf(resource, format string, args ...any) {
	t.Helper()
	const maxCalls = 200 // enough for a whole concurrent history
	calls := t.callsFor(resource)
	var b strings.Builder
	for _, c := range calls[max(0, len(calls)-maxCalls):] {
		fmt.Fprintf(&b, "\n  %d-%d %v", c.start, c.end, c)
	}
	t.fatalf("fencetest: %s\nreplay with Options.Seed = %d, Options.Steps = %d\nrecent calls:%s",
		fmt.Sprintf(format, args...), t.opts.Seed, t.opts.Steps, b.String())
}

func (t *fixture) callsFor(resource string) []call {
	return slices.DeleteFunc(slices.Clone(t.calls), func(c call) bool { return c.write.Resource != resource })
}

// reset discards the history and model. Resources used so far must not be reused.
func (t *fixture) reset() {
	t.calls = nil
	t.model = newModel(t.opts)
}
