package locktable

import (
	"sync"
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Subscribers serializes all calls to a group's Sinks. It outlives the group's local replicas, and
// is safe for concurrent use.
type Subscribers struct {
	bootstrap statemachine.Bootstrap
	stopped   atomic.Bool

	// mu is held during a call. A new subscriber's state is read under it too, so no event can fall
	// between the state and the subscription.
	mu     sync.Mutex
	table  *Table // nil while the node has no replica of the group
	sinks  *protocol.Fanout[protocol.Sink]
	leader protocol.LeaderInfo // as last delivered
}

// NewSubscribers returns the Subscribers of a group, which has no Table yet.
func NewSubscribers(bootstrap statemachine.Bootstrap) *Subscribers {
	return &Subscribers{bootstrap: bootstrap, sinks: protocol.NewFanout[protocol.Sink]()}
}

// do runs call under s.mu, unless Stop has been called.
func (s *Subscribers) do(call func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.stopped.Load() {
		call()
	}
}

// Subscribe delivers the state and events of the owner's session, and the group's leader, to sink
// until cancel is called. It replaces the owner's previous subscription.
//
// It delivers the current state and leader before it returns. Without a Table, that is the state of
// an empty machine. The state is delivered again after SetTable and Table.Restore.
func (s *Subscribers) Subscribe(owner statemachine.Owner, sink protocol.Sink) (cancel func()) {
	s.do(func() {
		subscribe := func(m *statemachine.Machine) { s.sinks.Subscribe(m, owner, sink) }
		if s.table == nil || s.table.View(subscribe) != nil {
			subscribe(statemachine.New(s.bootstrap))
		}
		sink.Leader(s.leader)
	})
	return func() { s.do(func() { s.sinks.Unsubscribe(owner, sink) }) }
}

// SetTable is called before a replica applies its first entry, and with nil when it is deleted.
func (s *Subscribers) SetTable(t *Table) {
	s.do(func() { s.table = t })
	s.sendStates()
}

// sendStates sends each subscriber the state of that subscriber's session. It is called
// after a machine was loaded, because there are no events for the entries that produced it.
func (s *Subscribers) sendStates() {
	s.do(func() {
		if s.table != nil {
			_ = s.table.View(s.sinks.Reset) // a failed table has no state to send
		}
	})
}

func (s *Subscribers) publish(index statemachine.Index, events []statemachine.Event) {
	s.do(func() { s.sinks.Publish(index, events) })
}

// SetLeader delivers a change of the group's leader.
func (s *Subscribers) SetLeader(leader protocol.LeaderInfo) {
	s.do(func() {
		s.leader = leader
		for _, sink := range s.sinks.Subscribers() {
			sink.Leader(leader)
		}
	})
}

// Stop prevents further calls. It does not wait for a call in progress.
func (s *Subscribers) Stop() { s.stopped.Store(true) }

// Wait blocks until the call in progress returns.
func (s *Subscribers) Wait() { s.do(func() {}) }
