package router

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// localMember implements protocol.Member with the replicas of this process.
type localMember struct {
	protocol.Reader
	replicas protocol.Replicas
	owner    statemachine.Owner
	open     []byte // the log entry that opens the session
	sink     func(statemachine.GroupID) protocol.Sink
}

func newLocalMember(replicas protocol.Replicas, owner statemachine.Owner, node statemachine.NodeID, sink func(statemachine.GroupID) protocol.Sink) *localMember {
	open := protocol.OpenBatch(protocol.MemberSession(owner, node))
	return &localMember{Reader: replicas, replicas: replicas, owner: owner, open: open, sink: sink}
}

// Attach implements protocol.Member.
//
// Subscribe reads the replica's state, so it waits for the apply loop. If the disk stalled just
// after a probe, the route would wait here instead of switching to another member, and the process
// would lose its leases. Attach therefore subscribes on another goroutine, which ends when the
// replica responds or the host is closed. It discards the cancel function; see Detach.
func (m *localMember) Attach(group statemachine.GroupID) {
	go m.replicas.Subscribe(group, m.owner, m.sink(group))
}

// Detach implements protocol.Member. It keeps the subscription, which costs no traffic and which
// the next Attach replaces. A route may be leaving this replica because it has stalled, and
// canceling the subscription could then block.
func (m *localMember) Detach(statemachine.GroupID) {}

// Propose implements protocol.Member.
func (m *localMember) Propose(group statemachine.GroupID, batch []byte, timeout time.Duration, failed func()) {
	if batch == nil {
		batch = m.open
	}
	m.replicas.Propose(group, batch, timeout, func(err error) {
		if err != nil {
			failed()
		}
	})
}

// Done implements protocol.Member. There is no connection that could break.
func (m *localMember) Done() <-chan struct{} { return nil }
