package host

import (
	"context"
	"fmt"
	"log/slog"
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
	// maxUnforcedLead is how far ahead of the clock an administrator may raise a counter without
	// force.
	maxUnforcedLead = 24 * time.Hour
)

var errNoLeader = fmt.Errorf("%w: no leader is known", raftnode.ErrNotReady)

// counterRaiser makes the token counters follow the clock; see clock.TokenAt. It is safe for
// concurrent use.
//
// It sets RaiseCounter in every batch that the member proposes for a session. Only such a batch can
// take a token, so an idle group needs no raise and writes nothing. The raise shares a log entry
// with the batch, so no request can precede it or has to wait for it. A separate entry could be
// dropped on its way to the leader while the batch after it arrives.
type counterRaiser struct {
	log    *slog.Logger
	id     *datadir.Identity
	raft   *raftHandle
	clocks *clock.PeerClocks
}

// propose is like raftnode.Node.Propose, but also raises the counter to the members' median clock.
func (cr *counterRaiser) propose(group statemachine.GroupID, batch []byte, timeout time.Duration, done func(error)) {
	node := cr.raft.node()
	// Suppose that a member starts with a clock that is years ahead, and has not heard from a peer
	// yet. The median is then its own clock. If it found a leader just after reading that, the
	// raise would commit, and could never be undone. Peers exchange their clocks before any Raft
	// message, so a member that already knows a leader also knows the clock of another voter, if
	// there is one.
	if node.Leader(group).Leader == 0 {
		done(errNoLeader)
		return
	}
	if now := cr.now(cr.id.State().Catalog); now != 0 { // zero if no clock has been set
		batch = statemachine.WithRaiseCounter(batch, uint64(now))
	}
	node.Propose(group, batch, timeout, done)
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
func (cr *counterRaiser) warnings(c *catalog.Catalog) []catalog.Warning {
	now := cr.now(c)
	var warnings []catalog.Warning
	longest := maxCounterLead
	for i := range c.Groups {
		group := statemachine.GroupID(i + 1)
		if lead := now.Until(cr.raft.node().Stats(group).TokenCounter); lead > longest {
			longest = lead
			warnings = []catalog.Warning{{
				Kind:     catalog.WarnTokenCounterAhead,
				Problem:  fmt.Sprintf("the token counter of group %d is %v ahead of the clock", group, lead.Round(time.Minute)),
				Effect:   "tokens could repeat if data is lost",
				NextStep: "unless `palisadectl tokens raise` caused this, check the members' clocks",
			}}
		}
	}
	return warnings
}
