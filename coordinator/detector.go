package coordinator

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// deadlockReadElections is the number of election timeouts after which deadlock detection
// continues without a group. A waiter that claims a lease in a group without a quorum would
// otherwise stop the detection of cycles in the other groups.
const deadlockReadElections = 4

// slowDeadlockRead is the time after which detection also goes on without the group that is being
// read; see detector.readQueues.
const slowDeadlockRead = 50 * time.Millisecond

// A detector finds the deadlocks of a process's nested calls in one cluster. It checks all of them
// in one round, about once a second, so that its cost is linear in their number.
type detector struct {
	view *clusterView

	mu    sync.Mutex
	waits map[*nestedWait]struct{}
	stop  context.CancelFunc // ends the rounds, which run while waits is not empty
}

// A nestedWait is a call whose caller holds leases.
type nestedWait struct {
	call   *call
	leases []*leaseState
	began  time.Time
	victim chan error // buffered; receives a *DeadlockError
}

// waitNested is like wait, but also cancels the call if it is the victim of a deadlock.
// leases are those that the caller holds.
func (cl *call) waitNested(ctx context.Context, leases []*leaseState) callResult {
	w := &nestedWait{call: cl, leases: leases, began: time.Now(), victim: make(chan error, 1)}
	d := &cl.group.view.detector
	d.add(w)
	defer d.remove(w)
	return cl.wait(ctx, w.victim)
}

func (d *detector) add(w *nestedWait) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waits[w] = struct{}{}
	if len(d.waits) == 1 {
		var ctx context.Context
		ctx, d.stop = context.WithCancel(d.view.accepting)
		d.startRounds(ctx, deadlock.Timeout, nil)
	}
}

func (d *detector) remove(w *nestedWait) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.waits, w)
	if len(d.waits) == 0 {
		d.stop()
	}
}

// startRounds starts to check for deadlocks after delay, until ctx is done. The checks do not read
// the omitted groups.
func (d *detector) startRounds(ctx context.Context, delay time.Duration, omitted []statemachine.GroupID) {
	// goBackground fails only if the coordinator is closing, which ends the calls too.
	_ = d.view.c.goBackground(func() {
		for wait.Sleep(ctx, delay) {
			delay = d.round(ctx, omitted)
		}
	})
}

// round cancels the calls that are victims, and returns the time until the next round.
func (d *detector) round(ctx context.Context, omitted []statemachine.GroupID) time.Duration {
	d.mu.Lock()
	waits := slices.Collect(maps.Keys(d.waits))
	d.mu.Unlock()

	// A cycle needs both a wait by the caller and a wait for the caller. This process knows of
	// each without asking the groups, so it reads their queues only for calls that have both.
	contended := func(s *leaseState) bool { return wait.IsClosed(s.contendedChan()) }
	var requests []deadlock.Request
	byRef := map[statemachine.LeaseRef]*nestedWait{}
	for _, w := range waits {
		queued := w.call.queued.Load()
		if queued == nil || !slices.ContainsFunc(w.leases, contended) {
			continue
		}
		ref := statemachine.LeaseRef{Group: w.call.group.id, Lease: queued.Lease}
		requests = append(requests, deadlock.Request{Ref: ref, Holding: leaseRefs(w.leases)})
		byRef[ref] = w
	}
	if len(requests) == 0 {
		return deadlock.Timeout
	}

	owner := d.view.groups[0].route.Owner()
	var lost time.Duration // in reads that failed
	cycles, next := deadlock.Detect(owner, requests, func(id statemachine.GroupID, leases []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
		began := time.Now()
		queues, err := d.readQueues(ctx, omitted, id, leases)
		if err != nil {
			lost += time.Since(began)
		}
		return queues, err
	})
	next -= lost // what was read of the other groups is that old already
	for ref, cycle := range cycles {
		// A caller can avoid deadlocks by itself, with a short wait timeout and a retry. It expects
		// that timeout's error, whenever the rounds happen to be due.
		w := byRef[ref]
		if early := deadlock.Timeout - time.Since(w.began); early > 0 {
			next = min(next, max(early, deadlock.VictimInterval))
			continue
		}
		select {
		case w.victim <- newDeadlockError(cycle):
		default: // an earlier round has found it
		}
	}
	return next
}

// readQueues implements deadlock.Read for a round that omits some groups.
//
// Suppose that one call holds a lease in a group without a quorum, and that two others are in a
// deadlock in a healthy group. The round waits for the first group for several seconds, although
// the deadlock has nothing to do with it. But it cannot give up early, because the group may only
// be slow, and have a part of a cycle. So for as long as a read is slow, further rounds run without
// its group.
func (d *detector) readQueues(ctx context.Context, omitted []statemachine.GroupID, id statemachine.GroupID, leases []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
	// id comes from the leases that another process claims to hold. A faulty client can
	// name a group that does not exist.
	groups := d.view.groups
	if id < 1 || id > statemachine.GroupID(len(groups)) || slices.Contains(omitted, id) {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, deadlockReadElections*d.view.c.effectiveElectionTimeout())
	defer cancel()
	d.startRounds(ctx, slowDeadlockRead, append(slices.Clip(omitted), id))

	result, err := groups[id-1].route.Query(ctx, protocol.Query{Linearizable: true, WaitQueues: &protocol.WaitQueuesQuery{Requests: leases}})
	return result.WaitQueues, err
}

func newDeadlockError(cycle []deadlock.Step) *DeadlockError {
	err := new(DeadlockError)
	for _, step := range cycle {
		err.Cycle = append(err.Cycle, DeadlockWait{Process: processOf(step.Process), Key: step.Key, Held: step.Held})
	}
	return err
}
