package host

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

const (
	// loopSpacing is the minimum time between the steps of a loop, per group. A change in one
	// group wakes the loops of all, so their total cost would otherwise be quadratic.
	loopSpacing = 250 * time.Microsecond
	// retriesPerElection is how often a step that must be retried runs in an election timeout.
	retriesPerElection = 10
	// untilChange is the delay of a loop that has nothing to do until the next change.
	untilChange = time.Duration(math.MaxInt64)
)

// loops runs the goroutines of an incarnation. It is safe for concurrent use.
type loops struct {
	id         *datadir.Identity
	retryDelay time.Duration

	ctx     context.Context // ends the loops
	cancel  context.CancelFunc
	running sync.WaitGroup
	changed wait.Signal // broadcast after each change in the state of this node or a peer
}

func newLoops(ctx context.Context, id *datadir.Identity, election time.Duration) *loops {
	l := &loops{id: id, retryDelay: election / retriesPerElection}
	l.ctx, l.cancel = context.WithCancel(ctx)
	return l
}

// start calls step on a new goroutine: at first, after each change, and when the delay that
// step returned has passed.
func (l *loops) start(step func(context.Context) (delay time.Duration)) {
	l.running.Go(func() {
		for l.ctx.Err() == nil {
			changed := l.changed.Next()
			delay := step(l.ctx)
			if c := l.id.State().Catalog; c != nil {
				wait.Sleep(l.ctx, time.Duration(len(c.Groups))*loopSpacing)
			}
			wait.For(l.ctx, changed, delay)
		}
	})
}

// startRetrying is like start, but calls step periodically while it returns true.
func (l *loops) startRetrying(step func(context.Context) (retry bool)) {
	l.start(func(ctx context.Context) time.Duration {
		if step(ctx) {
			return l.retryDelay
		}
		return untilChange
	})
}

// raftHandle holds the Raft node, which starts only once the member has the catalog of a
// running cluster. It is safe for concurrent use.
type raftHandle struct {
	clock clock.Clock

	current   atomic.Pointer[raftnode.Node]
	startedAt clock.Instant // valid once current is set
	started   chan struct{} // closed once current is set
}

func newRaftHandle(c clock.Clock) *raftHandle {
	return &raftHandle{clock: c, started: make(chan struct{})}
}

// node returns the Raft node, or nil until set is called. Callers often skip the nil check,
// because a nil *raftnode.Node acts as a node without replicas.
func (r *raftHandle) node() *raftnode.Node { return r.current.Load() }

// set must be called at most once.
func (r *raftHandle) set(node *raftnode.Node) {
	r.startedAt = r.clock.Now()
	r.current.Store(node)
	close(r.started)
}

// sinceBootstrap returns how long Raft has run in this process. It counts towards
// catalog.Times.Waited, so it must not exceed the time since a recovered cluster stopped renewing
// leases. It does not: the bootstrap ends only after every listed member has left that cluster, and
// Raft starts only after the bootstrap.
func (r *raftHandle) sinceBootstrap() time.Duration {
	if r.node() == nil {
		return 0
	}
	return r.clock.Now().Sub(r.startedAt)
}
