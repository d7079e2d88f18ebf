package host

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/routing"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

var errRecovering = errors.New("the recovery wait has not ended")

// Propose implements protocol.Host. Every session's batches pass through it on some
// member, so it enforces the recovery wait.
func (h *Host) Propose(group statemachine.GroupID, batch []byte, timeout time.Duration, done func(error)) {
	if c := h.id.State().Catalog; c == nil || c.Wait > 0 {
		done(errRecovering)
		return
	}
	h.node().Propose(group, batch, timeout, done)
}

// Accepting implements protocol.Host. It fails while disk space is low.
func (h *Host) Accepting() error {
	_, err := h.node().DiskSpace()
	return err
}

// Query implements protocol.Host.
func (h *Host) Query(ctx context.Context, group statemachine.GroupID, q protocol.Query) (result protocol.Result, err error) {
	if q.Unchanged != 0 {
		if result, err = h.Query(ctx, group, protocol.Query{Linearizable: q.Linearizable, MinIndex: q.MinIndex}); err == nil {
			err = h.WaitKey(ctx, group, q.Key, q.Unchanged)
		}
		if err != nil {
			return protocol.Result{}, err
		}
		q.Linearizable, q.MinIndex = false, result.Index
	}
	result, err = h.eval(ctx, group, q)
	h.setRemaining(group, &result.Key)
	for i := range result.Page {
		h.setRemaining(group, &result.Page[i])
	}
	return result, err
}

// indexStep is the number of keys that are indexed per acquisition of a replica's read lock.
const indexStep = 256

// eval runs q on a replica that is recent enough for it.
//
// The first List query on a replica has to index all keys. The replica applies no entries while
// it is being read, so doing that in one read could delay renewals until leases are lost. eval
// instead repeats the read, and indexes a few keys each time.
func (h *Host) eval(ctx context.Context, group statemachine.GroupID, q protocol.Query) (result protocol.Result, err error) {
	var indexing bool
	read := func(m *statemachine.Machine) {
		indexing = q.List != nil && !m.IndexKeys(indexStep)
		if indexing {
			result = protocol.Result{Index: m.Meta().Applied}
		} else {
			result = q.Eval(m)
		}
	}
	for {
		// Check the index of the result itself, because a new replica can replace this one at any time.
		if !q.Linearizable {
			err = h.node().View(group, read)
		}
		if q.Linearizable || result.Index < q.MinIndex {
			err = h.node().Read(ctx, group, read)
		}
		if err != nil || !indexing {
			return result, err
		}
		if err := ctx.Err(); err != nil {
			return protocol.Result{}, err
		}
		if q.Linearizable { // any state from this index on is recent enough
			q.Linearizable = false
			q.MinIndex = result.Index
		}
	}
}

// setRemaining sets k.Remaining, which the state machine cannot do without a clock.
func (h *Host) setRemaining(group statemachine.GroupID, k *protocol.Key) {
	if holder, ok := k.FirstLease(); ok {
		k.Remaining = holder.TTL - h.node().SinceRenewal(group, holder.Lease.Session)
	}
}

// WaitKey implements protocol.Host.
func (h *Host) WaitKey(ctx context.Context, group statemachine.GroupID, key string, digest uint64) error {
	return h.node().WaitKey(ctx, group, key, digest)
}

// revoke commits c in the group of its key.
func (h *Host) revoke(ctx context.Context, c statemachine.Revoke) error {
	group := routing.Group(c.Key, len(h.id.State().Catalog.Groups))
	if err := h.node().Commit(ctx, group, c); err != nil {
		return err
	}
	h.log.Warn("lock revoked", "key", c.Key, "token", c.Token, "by", c.By, "reason", c.Reason)
	return nil
}

// Subscribe implements protocol.Host.
func (h *Host) Subscribe(group statemachine.GroupID, owner statemachine.Owner, sink protocol.Sink) (cancel func()) {
	select {
	case <-h.raftStarted:
		return h.node().Subscribe(group, owner, sink)
	case <-h.ctx.Done():
		return func() {}
	}
}

// HasReplica implements protocol.Host.
func (h *Host) HasReplica(group statemachine.GroupID) bool { return h.node().HasReplica(group) }

// Status implements protocol.Host.
func (h *Host) Status(group statemachine.GroupID) protocol.GroupStatus {
	status := protocol.GroupStatus{LeaderInfo: h.node().Leader(group)}
	var sessions []statemachine.Session
	// View fails only for an unknown group.
	_ = h.node().View(group, func(m *statemachine.Machine) {
		status.Meta, status.Stats, sessions = m.Meta(), m.Stats(), m.ActiveSessions()
	})
	for _, s := range sessions {
		status.Sessions = append(status.Sessions, protocol.SessionStatus{Session: s, SinceRenewal: h.node().SinceRenewal(group, s.ID)})
	}
	return status
}

// ApplyingSince implements protocol.Host.
func (h *Host) ApplyingSince(group statemachine.GroupID) (time.Time, bool) {
	return h.node().ApplyingSince(group)
}

// Holders implements protocol.Host.
func (h *Host) Holders(group statemachine.GroupID, claims []statemachine.Claim) (holders []statemachine.Holder) {
	_ = h.node().View(group, func(m *statemachine.Machine) {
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

// Resign implements protocol.Host.
func (h *Host) Resign(ctx context.Context) {
	h.draining.Store(true)
	h.changed.Broadcast()
	h.node().Resign(ctx)
}

// Controls returns the test controls for the node. kill becomes Controls.Kill.
func (h *Host) Controls(kill func() error) hooks.Controls {
	groups := func() int {
		if c := h.id.State().Catalog; c != nil {
			return len(c.Groups)
		}
		return 0
	}
	return hooks.Controls{
		Kill:   kill,
		Groups: groups,
		Group:  func(key string) int { return int(routing.Group(key, cmp.Or(groups(), h.cfg.Bootstrap.Groups))) },
		Leader: func(group int) (leader, term uint64) {
			info := h.node().Leader(statemachine.GroupID(group))
			return uint64(info.Leader), info.Term
		},
		Dump: func(group int) (index uint64, dump string, err error) {
			var b strings.Builder
			viewErr := h.node().View(statemachine.GroupID(group), func(m *statemachine.Machine) {
				index, err = uint64(m.Meta().Applied), m.Dump(&b)
			})
			return index, b.String(), cmp.Or(viewErr, err)
		},
		CatchUp: func(ctx context.Context) error {
			for group := statemachine.GroupID(1); int(group) <= groups(); group++ {
				for h.HasReplica(group) { // a membership change may delete it meanwhile
					_, err := h.Query(ctx, group, protocol.Query{Linearizable: true})
					if err == nil {
						break
					}
					if h.ctx.Err() != nil || !wait.Sleep(ctx, h.cfg.ElectionTimeout/10) {
						return err
					}
				}
			}
			return nil
		},
		TransferLeadership: func(group int, to uint64) error {
			return h.node().Transfer(statemachine.GroupID(group), statemachine.NodeID(to))
		},
		Stats: func(group int) hooks.Stats {
			s := h.node().Stats(statemachine.GroupID(group))
			return hooks.Stats{
				LeaderChanges: s.LeaderChanges, EarlyCampaigns: s.EarlyCampaigns, ExpiriesProposed: s.ExpireProposed,
				SnapshotsInstalled: s.SnapshotsInstalled, SnapshotsCreated: s.SnapshotsCreated,
			}
		},
	}
}
