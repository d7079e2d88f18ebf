package host

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	// maxCounterLead is how far a token counter may be ahead of the clock without a warning.
	maxCounterLead = time.Minute
	// maxUnforcedLead is how far ahead of the clock an administrator may raise a counter without force.
	maxUnforcedLead = 24 * time.Hour
)

var errNoLeader = fmt.Errorf("%w: no leader is known", raftnode.ErrNotReady)

// counterRaiser keeps a group from repeating tokens after it has lost acknowledged state; see
// clock.TokenAt. It is safe for concurrent use.
//
// A member cannot tell whether state was lost, so it raises the counter after each event that can
// bring in an older state:
//
//   - It has started. Its store may be empty or a copy.
//   - The group has a new term. The leader may have been elected by such members.
//   - A peer has started. Suppose that leader A is paused, and B and C grant a key. B then restarts
//     from a copy, and A resumes. A commits entries with B in its old term, without an election.
//     A peer also starts when it has left a second cluster for this one, whose tokens may be lower.
//
// After such an event, the member sets RaiseCounter in every batch that it proposes, until one of
// them has been applied. The raise shares a log entry with the batch, so no grant can precede it,
// and no request waits for it. A separate entry could be dropped on its
// way to the leader while the batch after it arrives.
type counterRaiser struct {
	log    *slog.Logger
	id     *datadir.Identity
	raft   *raftHandle
	clocks *clock.PeerClocks

	raised [catalog.MaxGroups]atomic.Pointer[raisePeriod] // indexed by group - 1; nil until the first raise
}

// raisePeriod identifies the time between two events that require a raise.
type raisePeriod struct {
	term       uint64
	peerStarts uint64
}

// propose is like raftnode.Node.Propose, but also raises the counter if that is due. The node must
// have a catalog that contains the group.
func (cr *counterRaiser) propose(group statemachine.GroupID, batch []byte, timeout time.Duration, done func(error)) {
	node := cr.raft.node()
	raised := &cr.raised[group-1]
	leader := node.Leader(group)
	period := raisePeriod{term: leader.Term, peerStarts: cr.clocks.Starts()}
	if last := raised.Load(); last != nil && *last == period {
		node.Propose(group, batch, timeout, done)
		return
	}
	now := cr.now(cr.id.State().Catalog)
	if now == 0 { // no clock has been set; try again with the next batch
		node.Propose(group, batch, timeout, done)
		return
	}
	if leader.Leader == 0 {
		// This node may not have heard from any peer yet, so that now is only its own clock. Raft
		// would most likely drop the proposal anyway.
		done(errNoLeader)
		return
	}
	node.Propose(group, statemachine.WithRaiseCounter(batch, uint64(now)), timeout, func(err error) {
		if err == nil {
			applied := period // a copy, so that the common path does not allocate
			raised.Store(&applied)
		}
		done(err)
	})
}

// raise makes one attempt to commit an administrator's request. A refusal is a *catalog.Error.
func (cr *counterRaiser) raise(ctx context.Context, r protocol.TokenRaise) error {
	if err := r.Check(); err != nil {
		return err
	}
	node := cr.raft.node()
	// The read needs a quorum, so afterwards this node knows more clocks than its own.
	var counter uint64
	if err := node.Read(ctx, r.Group, func(m *statemachine.Machine) { counter = m.Meta().Counter }); err != nil {
		return err
	}
	if counter >= r.Counter {
		return nil
	}
	lead := cr.now(cr.id.State().Catalog).Until(r.Counter)
	if lead > maxUnforcedLead && !r.Force {
		return catalog.ErrInvalid.Errorf("%d is %v ahead of the members' clocks, and until they reach it, tokens could repeat after a loss of data: "+
			"if no cluster issued it, reset the fence instead; otherwise use --force", r.Counter, lead.Round(time.Minute))
	}
	if err := node.CommitBatch(ctx, r.Group, statemachine.Batch{RaiseCounter: r.Counter}); err != nil {
		return err
	}
	cr.log.Warn("token counter raised", "group", r.Group, "from", counter, "to", r.Counter, "by", r.By)
	return nil
}

// highest returns the highest counter of the local replicas.
func (cr *counterRaiser) highest() (counter uint64) {
	for group := statemachine.GroupID(1); group <= catalog.MaxGroups; group++ {
		counter = max(counter, cr.raft.node().Stats(group).TokenCounter)
	}
	return counter
}

// now returns the median clock of the members of c.
func (cr *counterRaiser) now(c *catalog.Catalog) clock.TokenReading {
	return cr.clocks.Now(func(node statemachine.NodeID) bool {
		_, ok := c.Member(node)
		return ok
	})
}

// warnings returns a warning for catalog.Status if the counter of a local replica is ahead of the
// clock. It names the group with the longest lead.
func (cr *counterRaiser) warnings(c *catalog.Catalog) []string {
	now := cr.now(c)
	var warnings []string
	longest := maxCounterLead
	for i := range c.Groups {
		group := statemachine.GroupID(i + 1)
		if lead := now.Until(cr.raft.node().Stats(group).TokenCounter); lead > longest {
			longest = lead
			warnings = []string{fmt.Sprintf(
				"the token counter of group %d is %v ahead of the clock, so tokens could repeat if data is lost; unless `palisadectl tokens raise` caused this, check the members' clocks",
				group, lead.Round(time.Minute))}
		}
	}
	return warnings
}
