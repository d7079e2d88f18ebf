package host

import (
	"context"
	"errors"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

var errRecovering = errors.New("the cluster is new, and is not granting locks yet")

// replicas reads from and proposes to the local replicas. With the Admin method of an
// administrator, it implements protocol.Replicas. It is safe for concurrent use.
type replicas struct {
	id      *datadir.Identity
	raft    *raftHandle
	raiser  *counterRaiser
	stopped <-chan struct{} // closed when the incarnation stops
}

// Propose implements protocol.Replicas. Every session's batches pass through it on some
// member, so it enforces the recovery wait.
func (r *replicas) Propose(group statemachine.GroupID, batch []byte, timeout time.Duration, done func(error)) {
	if c := r.id.State().Catalog; c == nil || c.Wait > 0 {
		done(errRecovering)
		return
	}
	r.raiser.propose(group, batch, timeout, done)
}

// LogBytes implements protocol.Replicas.
func (r *replicas) LogBytes() uint64 { return r.raft.node().LogBytes() }

// Accepting implements protocol.Host. It fails while disk space is low.
func (r *replicas) Accepting() error {
	_, err := r.raft.node().DiskSpace()
	return err
}

// Query implements protocol.Host.
func (r *replicas) Query(ctx context.Context, group statemachine.GroupID, q protocol.Query) (result protocol.Result, err error) {
	// A blocking query takes three steps. An empty query brings the replica as far up to date as q
	// requires. WaitKey then blocks while the key has the digest q.Key.Unchanged. Finally q itself
	// runs, on any state that is at least as recent as that of the first step.
	if q.IsWatch() {
		if result, err = r.Query(ctx, group, protocol.Query{Linearizable: q.Linearizable, MinIndex: q.MinIndex}); err == nil {
			err = r.WaitKey(ctx, group, q.Key.Key, q.Key.Unchanged)
		}
		if err != nil {
			return protocol.Result{}, err
		}
		q.Linearizable, q.MinIndex = false, result.Index
	}
	result, err = r.eval(ctx, group, q)
	r.setRemaining(group, &result.Key)
	for i := range result.Page {
		r.setRemaining(group, &result.Page[i])
	}
	return result, err
}

// eval runs q on a replica that is recent enough for it.
func (r *replicas) eval(ctx context.Context, group statemachine.GroupID, q protocol.Query) (result protocol.Result, err error) {
	read := func(m *statemachine.Machine) { result = q.Eval(m) }
	// View reads the replica as it is, and Read is linearizable. Compare MinIndex with the log
	// index of the result itself. An earlier check would not do, because a membership change
	// can replace the local replica with a new, empty one at any time.
	if !q.Linearizable {
		err = r.raft.node().View(group, read)
	}
	if q.Linearizable || result.Index < q.MinIndex {
		err = r.raft.node().Read(ctx, group, read)
	}
	return result, err
}

// setRemaining sets k.Remaining, which the state machine cannot do without a clock.
func (r *replicas) setRemaining(group statemachine.GroupID, k *protocol.Key) {
	if holder, ok := k.FirstLease(); ok {
		k.Remaining = r.raft.node().Remaining(group, holder)
	} else if len(k.Holders) > 0 && k.Holders[0].Delay == statemachine.TimerDetached {
		k.Remaining = r.raft.node().Remaining(group, k.Holders[0])
	}
}

// WaitKey implements protocol.Replicas.
func (r *replicas) WaitKey(ctx context.Context, group statemachine.GroupID, key string, digest uint64) error {
	return r.raft.node().WaitKey(ctx, group, key, digest)
}

// Subscribe implements protocol.Replicas. It blocks until Raft has started or the node stops.
func (r *replicas) Subscribe(group statemachine.GroupID, owner statemachine.Owner, sink protocol.Sink) (cancel func()) {
	select {
	case <-r.raft.started:
		return r.raft.node().Subscribe(group, owner, sink)
	case <-r.stopped:
		return func() {}
	}
}

// HasReplica implements protocol.Host.
func (r *replicas) HasReplica(group statemachine.GroupID) bool {
	return r.raft.node().HasReplica(group)
}

// Status implements protocol.Host.
func (r *replicas) Status(group statemachine.GroupID) protocol.GroupStatus {
	status := protocol.GroupStatus{LeaderInfo: r.raft.node().Leader(group)}
	// View fails only for an unknown group.
	_ = r.raft.node().View(group, func(m *statemachine.Machine) {
		status.Meta = m.Meta()
		status.Stats = m.Stats()
		status.Traffic = m.Traffic()
		status.ActiveSessions = m.ActiveSessionCount()
	})
	return status
}

// HotKeys implements protocol.Host.
func (r *replicas) HotKeys(group statemachine.GroupID) []protocol.HotKey {
	return r.raft.node().HotKeys(group)
}

// ApplyingSince implements protocol.Host.
func (r *replicas) ApplyingSince(group statemachine.GroupID) (time.Time, bool) {
	return r.raft.node().ApplyingSince(group)
}

// Holders implements protocol.Host.
func (r *replicas) Holders(group statemachine.GroupID, claims []statemachine.Claim) (holders []statemachine.Holder) {
	_ = r.raft.node().View(group, func(m *statemachine.Machine) {
		for _, claim := range claims {
			// Machine.Key would copy the queue, which is too slow when thousands of
			// waiters time out together.
			if holder, ok := m.Holder(claim.Key); ok {
				holders = append(holders, holder)
			}
		}
	})
	return holders
}
