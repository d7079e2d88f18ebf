//go:build unix

package e2e

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// This file has the part of the workload that NodeConfig.AllFeatures enables.

// revocable is the metadata of the requests that workers may revoke.
const revocable = "revocable"

// randomFeatures picks the keys, lock modes and delays of a request.
func (w *worker) randomFeatures(set []string) (keys []string, opts []coordinator.AcquireOption) {
	const capacity = 4
	keys = w.subset(set)
	switch n := w.rng.IntN(100); {
	case n < 20:
		keys = w.subset(w.journal.semaphores)
		opts = append(opts, coordinator.WithPermits(pick(w.rng, 1, 1, 2, 3, capacity), capacity))
	case n < 45:
		opts = append(opts, coordinator.WithShared())
	case n < 55:
		keys = set
		opts = append(opts, coordinator.WithSharedKeys(pick(w.rng, set...)))
	}
	if w.chance(5) {
		opts = append(opts, coordinator.WithMinHold(1+w.upTo(w.minTTL/10)))
	}
	if w.chance(25) {
		opts = append(opts, coordinator.WithLockDelay(1+w.upTo(w.ttl/4)))
	}
	return keys, opts
}

// lockCached locks a key repeatedly, sometimes often enough to use up a block of tokens.
func (w *worker) lockCached(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(ctx, w.ttl)
	defer cancel()
	var last token.Token
	for range pick(w.rng, 2, 4, 20) {
		r, acquire := request{try: w.chance(20), revocable: true}, w.client.Acquire
		if r.try {
			acquire = w.client.TryAcquire
		}
		lease, err := acquire(ctx, key, coordinator.WithCache(1+w.upTo(time.Second)), coordinator.WithMetadata(revocable))
		if err != nil {
			return w.checkError(ctx, r, err)
		}
		// A new lease has the next token only if grants from memory have used up a block.
		if lease.Token(key) == last+1 {
			w.pool.node.cached.Add(1)
		}
		last = lease.Token(key)
		w.access(lease, key)
		w.release(lease)
	}
	return nil
}

// lockNested locks two keys, one after the other and in random order, so that workers
// deadlock. The outer call does not queue, or most workers would end up behind a deadlock.
func (w *worker) lockNested(ctx context.Context) error {
	keys := shuffled(w.rng, w.journal.nested)
	outer, err := w.client.TryAcquire(ctx, keys[0])
	if err != nil {
		return w.checkError(ctx, request{try: true}, err)
	}
	defer w.release(outer)
	sleep(ctx, w.upTo(500*time.Millisecond))

	nested, cancel := context.WithCancel(outer.Context())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	inner, err := w.client.Acquire(nested, keys[1])
	w.access(outer, keys[0]) // a deadlock victim keeps its outer lease
	if err != nil {
		return w.checkError(nested, request{nested: true}, err)
	}
	w.pool.node.nested.Add(1)
	w.access(inner, keys[1])
	w.release(inner)
	return nil
}

// revoke revokes a random holder or waiter of key.
func (w *worker) revoke(ctx context.Context, key string) error {
	info, err := w.pool.node.coord.Inspect(ctx, key)
	var tokens []token.Token
	for _, h := range info.Holders {
		if h.Metadata == revocable {
			tokens = append(tokens, h.Token)
		}
	}
	for _, waiter := range info.Waiters {
		if waiter.Metadata == revocable {
			tokens = append(tokens, waiter.Token)
		}
	}
	if len(tokens) > 0 {
		// Favor the head of the queue, where a revocation races with releases and grants.
		err = w.client.Revoke(ctx, key, pick(w.rng, tokens[0], pick(w.rng, tokens...)), "torture test")
	}
	// A removed member may not revoke, and can be refused before it learns of the removal.
	if err == nil || errors.Is(err, coordinator.ErrNotFound) || errors.Is(err, coordinator.ErrPermissionDenied) {
		return nil
	}
	return w.checkError(ctx, request{try: true}, err) // both calls time out like TryAcquire
}

// watch checks that a Watch of key never goes backwards, and that it survives all faults.
func (p *workerPool) watch(ctx context.Context, key string) {
	var order watchOrder
	for set, err := range p.node.coord.Watch(ctx, key) {
		switch before := order; {
		case err == nil && order.advance(set):
			p.node.watched.Add(1)
		case err == nil:
			p.report("Watch of %q went from %+v to %+v", key, before, set)
		case ctx.Err() == nil && !p.shuttingDown.Load():
			p.report("unexpected Watch error: %v", err)
		}
	}
}

// watchOrder summarizes the states that a Watch has yielded.
type watchOrder struct {
	stages  map[token.Token]int // of the leases in the last state: held, revoked, then delayed
	highest token.Token
}

// advance reports whether set can follow the earlier states. A lease must either be new,
// with a token higher than all earlier ones, or be in the last state at no later stage.
func (o *watchOrder) advance(set coordinator.HolderSet) bool {
	ok, next := true, watchOrder{map[token.Token]int{}, o.highest}
	for _, h := range slices.Concat(set.Holders, set.Delayed) {
		stage := 0
		if h.Delay != coordinator.DelayNone {
			stage = 2
		} else if h.Revoked {
			stage = 1
		}
		before, present := o.stages[h.Token]
		ok = ok && (h.Token > o.highest || present && before <= stage)
		next.stages[h.Token], next.highest = stage, max(next.highest, h.Token)
	}
	*o = next
	return ok
}

func TestWatchOrder_RejectsEarlierStates(t *testing.T) {
	integration(t)
	states := []coordinator.HolderSet{
		{Holders: []coordinator.Holder{{Token: 1}}},
		{Holders: []coordinator.Holder{{Token: 2}, {Token: 3}}},
		{Holders: []coordinator.Holder{{Token: 2}}},
		{Holders: []coordinator.Holder{{Token: 2, Revoked: true}}},
		{Delayed: []coordinator.Holder{{Token: 2, Delay: coordinator.DelayLockDelay}}},
		{},
	}
	var order watchOrder
	for i, state := range states {
		require.True(t, order.advance(state), "state %d", i)
		for j, earlier := range states[:i] {
			clone := order
			require.False(t, clone.advance(earlier), "state %d after %d", j, i)
		}
	}
}
