package clustersim

import (
	"context"
	"errors"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/locktest/history"
)

// eviction is a scenario whose subject leaves a minimum hold and keeps a lease, is evicted, and is
// readmitted. The calls are recorded, so the history shows whether a key passed on too early.
//
// A recovery may forget an eviction or a readmission. A check therefore applies only to the generation
// in which the call was made.
type eviction struct {
	*scenario
	clientName string
	asSubject  *history.Client
	asAdmin    *history.Client
	generation uint64 // in which the name was evicted
}

// startEviction starts an eviction, unless the previous one is still running. It needs TLS, without
// which every client is an admin.
func (r *run) startEviction() {
	const name = "eviction"
	if !r.TLS {
		return
	}
	for s := range r.scenarios.Range {
		if s.(*scenario).name == name {
			return
		}
	}
	if r.evictable == nil {
		r.evictable = r.newNode(true)
	}
	r.start(r.evictable)
	subject := r.evictable.process
	r.evictable.process = nil // as in startExtraClient
	e := &eviction{
		scenario:   &scenario{r: r, name: name, rng: r.newRand(), admin: r.admin.process, subject: subject, other: r.admin.process},
		clientName: r.evictable.address,
		asSubject:  r.recorder.Client(subject.Coordinator),
		asAdmin:    r.recorder.Client(r.admin.process.Coordinator),
	}
	e.key, e.laterKey = r.pickKeyPair(name)
	r.scenarios.Store(e.scenario, nil)
	connected := make(chan struct{})
	go func() {
		defer r.scenarios.Delete(e.scenario)
		defer r.closeExtraClient(subject)
		// A recovery may have brought back the previous eviction.
		e.readmit()
		close(connected)
		e.run()
	}()
	// A client that has never reached this cluster could join another that takes over an address.
	r.eventually("connect the client that will be evicted", func(ctx context.Context) error {
		select {
		case <-connected:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

func (e *eviction) run() {
	minHold := coordinator.WithMinHold(e.r.maxTTL())
	ctx, cancel := context.WithTimeout(e.r.ctx, e.r.TTL)
	defer cancel()
	if finished, err := e.asSubject.Acquire(ctx, e.key, minHold); err == nil {
		_ = finished.Release(ctx)
	}
	lease, err := e.asSubject.Acquire(ctx, e.laterKey, minHold, coordinator.WithLockDelay(e.r.TTL/2))
	if err != nil {
		return
	}
	defer func() { _ = lease.Release(ctx) }()
	e.sleepUpTo(e.r.TTL * 3 / 2)
	lease.Remaining() // the history records what the holder was promised

	e.evict()
	e.checkNoDelay(e.key)
	e.checkRefused()
	if next, err := e.asAdmin.Acquire(e.r.ctx, e.laterKey); err == nil {
		_ = next.Release(e.r.ctx)
	}
	e.readmit()
}

// repeat calls done until it returns true, or the run ends.
func (e *eviction) repeat(done func(context.Context) bool) {
	for {
		ctx, cancel := context.WithTimeout(e.r.ctx, e.r.TTL)
		finished := done(ctx)
		cancel()
		if finished || !wait.Sleep(e.r.ctx, e.r.ElectionTimeout) {
			return
		}
	}
}

// evict calls Evict until it succeeds. It interrupts some of the calls.
func (e *eviction) evict() {
	e.repeat(func(ctx context.Context) bool {
		e.generation = e.admin.Coordinator.Status().Generation
		if e.generation < e.subject.Coordinator.Status().Generation {
			return false // the admin has yet to follow a recovery
		}
		if e.rng.IntN(3) == 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, workload.UpTo(e.rng, 10*e.r.LinkDelay)+time.Microsecond)
			defer cancel()
		}
		return e.asAdmin.Evict(ctx, e.clientName) == nil
	})
}

// recovered reports whether the admin has moved to another cluster since it began to evict the name.
func (e *eviction) recovered() bool { return e.admin.Coordinator.Status().Generation != e.generation }

// checkNoDelay checks that the subject has left no delay on key.
func (e *eviction) checkNoDelay(key string) {
	info, err := e.admin.Coordinator.Inspect(e.r.ctx, key)
	if err == nil && len(info.Delayed) > 0 && !e.recovered() {
		e.reportf("%v after Evict", info.Delayed[0])
	}
}

// checkRefused checks that the subject gets no lease, and learns why once it reaches a member.
func (e *eviction) checkRefused() {
	e.repeat(func(ctx context.Context) bool {
		lease, err := e.subject.Coordinator.Acquire(ctx, e.key+"/refused")
		switch {
		case err == nil:
			if !e.recovered() && e.subject.Coordinator.Status().Generation == e.generation {
				e.reportf("got token %v after Evict", lease.Token())
			}
			_ = lease.ReleaseAsync()
			return true
		case errors.Is(err, coordinator.ErrPermissionDenied):
			e.r.reached.add("evictions checked", 1)
			return true
		}
		return false
	})
}

// readmit calls Readmit until the subject can take a lock again.
func (e *eviction) readmit() {
	e.repeat(func(ctx context.Context) bool {
		if err := e.asAdmin.Readmit(ctx, e.clientName); err != nil && !errors.Is(err, coordinator.ErrNotFound) {
			return false
		}
		lease, err := e.subject.Coordinator.Acquire(ctx, e.key+"/readmitted")
		return err == nil && lease.Release(ctx) == nil
	})
}
