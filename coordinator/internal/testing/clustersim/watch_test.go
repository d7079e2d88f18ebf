package clustersim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// watches are the Watch calls of one round. Every process watches the same key, which changes
// only once, during the faults. No later change can hide that a Watch has missed it.
//
// One of the processes is an extra client that does nothing else. The others notice through
// their renewals that their member is cut off, but this one has only its Watch.
type watches struct {
	key    string
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	extra    *process
	seen     map[*process]*atomic.Uint64 // token of the holder in the last state, zero, or noState
	acquired chan struct{}               // closed when the admin's Acquire has returned
}

// noState stands for the token of a Watch that has not yielded a state yet.
const noState = math.MaxUint64

func (r *run) startWatches() *watches {
	w := &watches{extra: r.startExtraClient(), seen: map[*process]*atomic.Uint64{}, acquired: make(chan struct{})}
	w.key, _ = r.pickKeyPair("watched")
	w.ctx, w.cancel = context.WithCancel(r.ctx)
	w.watch(w.extra)
	for _, n := range r.nodes() {
		w.watch(n.process)
	}
	w.wg.Go(func() {
		<-w.ctx.Done()
		r.closeExtraClient(w.extra)
	})
	return w
}

func (w *watches) watch(p *process) {
	seen := new(atomic.Uint64)
	seen.Store(noState)
	w.seen[p] = seen
	w.wg.Go(func() {
		for set, err := range p.Coordinator.Watch(w.ctx, w.key) {
			switch {
			case err == nil:
				seen.Store(uint64(holderToken(set)))
			case w.ctx.Err() == nil && !p.Stopping.Load():
				p.Report(fmt.Sprintf("Watch on %s: %v", p.Name, err))
			}
		}
	})
}

func holderToken(set coordinator.KeyInfo) token.Token {
	if set.Holder == nil {
		return 0
	}
	return set.Holder.Token
}

// changeWatchedKey makes the admin acquire the key as soon as it can, and hold it until w.stop.
func (r *run) changeWatchedKey(w *watches) {
	admin := r.admin.process.Coordinator
	w.wg.Go(func() {
		lease, err := admin.Acquire(w.ctx, w.key) // if it fails, the watches must see a free key
		close(w.acquired)
		<-w.ctx.Done()
		if err == nil {
			_ = lease.ReleaseAsync()
		}
	})
}

// checkWatches checks that the watches of the extra client and of some nodes catch up with
// Inspect. It skips nodes that have restarted.
func (r *run) checkWatches(w *watches, nodes []*node) {
	processes := []*process{w.extra}
	for _, n := range nodes {
		if w.seen[n.process] != nil {
			processes = append(processes, n.process)
		}
	}
	r.eventually("watch "+w.key, func(context.Context) error {
		select {
		case <-w.acquired:
		default:
			return errors.New("the admin is waiting for the free key")
		}
		info, err := r.admin.process.Coordinator.Inspect(r.ctx, w.key) // it has its own timeout
		if err != nil {
			return err
		}
		want := holderToken(info)
		for _, p := range processes {
			if got := token.Token(w.seen[p].Load()); got != want {
				return fmt.Errorf("%s last saw token %v, but the holder has %v", p.Name, got, want)
			}
		}
		return nil
	})
	r.reached.add("watches caught up", uint64(len(processes)))
}

func (w *watches) stop() {
	w.cancel()
	w.wg.Wait()
}
