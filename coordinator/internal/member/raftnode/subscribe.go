package raftnode

import (
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// copyStep is the most requests of a session that Subscribe reads while it holds the machine's lock.
const copyStep = 4096

// subscribeInSteps subscribes sink to a session that has more than copyStep requests. Between the
// steps it holds no lock, so the replica applies entries and notifies the other subscribers. It
// returns false if the session is smaller, or if the replica cannot be read. The caller must then
// subscribe in one step, which replaces anything that this call has begun.
func (n *Node) subscribeInSteps(group statemachine.GroupID, owner statemachine.Owner, sink protocol.Sink) bool {
	requests := 0
	_ = n.View(group, func(m *statemachine.Machine) { requests = m.RequestCount(owner) })
	if requests <= copyStep {
		return false
	}

	notifier := &n.groups[group-1].notifier
	var machine *stateMachine
	var sessionCopy *statemachine.SessionCopy
	notifier.do(func() {
		r := n.replica(group)
		if r == nil {
			return
		}
		machine = r.machine
		if machine.modify(func() { sessionCopy = machine.machine.CopySession(owner) }) {
			notifier.subscribers.Begin(sessionCopy, owner, sink)
			sink.Leader(notifier.leader)
		}
	})
	if sessionCopy == nil {
		return false
	}

	sessionCopy.Grow()
	for done := false; !done; {
		if machine.view(func(*statemachine.Machine) { done = sessionCopy.Step(copyStep) }) != nil {
			return false
		}
		if machine.afterCopyStep != nil {
			machine.afterCopyStep()
		}
	}
	if !machine.modify(sessionCopy.Close) {
		return false
	}
	state := sessionCopy.State()
	notifier.do(func() { notifier.subscribers.Finish(sessionCopy, owner, state) })
	return true
}
