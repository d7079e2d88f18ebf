package partition

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

const (
	// The interval between the probes of one gate is up to a quarter of the time for which its
	// owner has been refusing, within these bounds. So it adds little to a wait of any length.
	minProbeInterval    = 2 * time.Millisecond
	maxProbeInterval    = 100 * time.Millisecond
	probeIntervalFactor = 4
	// minProbeTimeout is how long a probe must stay without an answer, at least, to be overdue.
	minProbeTimeout = 10 * time.Millisecond
	// overdueProbes is how many probes in a row must be overdue for the gate to open.
	overdueProbes = 2
	// Each refusal shortens gate.slowProbe by one part in slowProbeDecay.
	slowProbeDecay = 16
)

// errRetry is the cause with which a gate opens if its calls should be sent again.
var errRetry = errors.New("partition: the partition may be served again")

// A gate holds back a router's calls for a partition that nobody serves.
//
// Only a call can find out whether the owner has finished loading. If every waiting call tried, the
// forwards would grow with the waiters, just when the owner or its database is in trouble. So:
//
//  1. A call that is refused, or finds no owner, closes the gate. Later calls wait there too,
//     unless they can run in this process.
//  2. At growing intervals, the gate lets one call through as a probe. If that is refused, it waits
//     again.
//  3. When a probe is accepted, the gate opens, and all calls go on. A gate never closes again: the
//     next refusal makes a new one.
//
// The probe is chosen at random. The call that has waited longest is about to time out, so under
// steady traffic no such probe would live to get its answer. And if calls that keep failing always
// came first, each would make the partition load again before any other call was sent.
type gate struct {
	ctx  context.Context // done when the gate is open
	open context.CancelCauseFunc
	// changed signals that the partition has, or is about to get, another owner.
	changed chan struct{}
	// hurry asks for a probe at once.
	hurry chan struct{}

	mu        sync.Mutex
	waiters   map[chan struct{}]bool // a waiter's channel is closed when it is to probe
	refusal   refusal                // the last one, or zero
	overdue   int                    // probes since that refusal
	slowProbe time.Duration          // the longest time of a recent refused probe
}

// A refusal is an answer of forward that matches ErrNotOwner.
type refusal struct {
	owner Owner
	err   error
	took  time.Duration
}

// newGate returns a closed gate. When ctx is done, it opens, and its calls fail with the cause.
func newGate(ctx context.Context) *gate {
	g := &gate{
		changed: make(chan struct{}, 1),
		hurry:   make(chan struct{}, 1),
		waiters: map[chan struct{}]bool{},
	}
	g.ctx, g.open = context.WithCancelCause(ctx)
	return g
}

// run chooses probes until the gate opens. It opens the gate itself when calls no longer wait
// there. slowdown returns the factor for the bounds of the interval between probes.
func (g *gate) run(slowdown func() int) {
	since := time.Now() // when the gate has closed, or the owner has changed
	lastProbe := since
	for {
		factor := time.Duration(slowdown())
		interval := min(factor*minProbeInterval+time.Since(since)/probeIntervalFactor, factor*maxProbeInterval)
		jitter := rand.N(interval / 2) // or the gates of many partitions would probe together
		select {
		case <-time.After(interval - jitter):
		case <-g.hurry:
		case <-g.changed:
			since = time.Now()
		case <-g.ctx.Done():
			return
		}
		// While the only call is away as a probe, the gate has no waiter. If it opened for that
		// reason, the call's refusal would make a new gate, with the shortest interval again.
		if g.chooseProbe() {
			lastProbe = time.Now()
		} else if time.Since(lastProbe) > maxProbeInterval {
			g.open(errRetry)
		}
	}
}

// chooseProbe lets one waiting call through. It reports false if there is none.
func (g *gate) chooseProbe() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for chosen := range g.waiters { // in random order
		delete(g.waiters, chosen)
		close(chosen)
		return true
	}
	return false
}

// wait blocks until the gate opens, the caller is chosen as a probe, or ctx is done. It returns an
// error only if the gate has opened because its calls must fail.
func (g *gate) wait(ctx context.Context) (isProbe bool, err error) {
	chosen := make(chan struct{})
	g.mu.Lock()
	g.waiters[chosen] = true
	g.mu.Unlock()
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.waiters, chosen)
	}()

	select {
	case <-chosen:
		return true, nil
	case <-ctx.Done():
		return false, nil
	case <-g.ctx.Done():
	}
	if cause := context.Cause(g.ctx); !errors.Is(cause, errRetry) {
		return false, cause
	}
	return false, nil
}

// probeIsOverdue records that a probe has had no answer within its timeout.
//
// An owner answers only when the call has run, and the other calls must not wait for a slow one. So
// silence counts as acceptance. But one refusal can be slow by chance, and would then release all
// calls. So the gate sends another probe at once, and opens only if that is overdue too.
func (g *gate) probeIsOverdue() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.overdue++
	if g.overdue >= overdueProbes {
		g.open(errRetry)
	}
	wait.Notify(g.hurry)
}

// probeTimeout returns the time after which a probe to owner is overdue.
//
// Every refusal can be slow, as with a dial timeout if the owner's machine is down. With a fixed
// timeout, those probes would open the gate again and again.
func (g *gate) probeTimeout(owner Owner) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.refusal.owner.identity() != owner.identity() {
		return minProbeTimeout
	}
	return minProbeTimeout + 2*max(g.refusal.took, g.slowProbe)
}

func (g *gate) lastRefusal() refusal {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.refusal
}

// setRefusal records a refusal. isProbe reports whether this gate has chosen the call.
//
// The times of refusals vary. If only the last one set the probes' timeout, one quick refusal would
// make the next two ordinary ones overdue, and they would release all calls. So the gate also keeps
// the time of a slow probe, and shortens it with each later refusal. It does not keep the time of
// any other call, which may have waited long for its key.
func (g *gate) setRefusal(last refusal, isProbe bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if last.owner.identity() != g.refusal.owner.identity() {
		g.slowProbe = 0
	}
	g.slowProbe -= g.slowProbe / slowProbeDecay
	if isProbe {
		g.slowProbe = max(g.slowProbe, last.took)
	}
	g.refusal = last
	g.overdue = 0
}
