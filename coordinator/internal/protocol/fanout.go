package protocol

import (
	"bytes"
	"maps"
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// This file distributes a replica's events to the processes that are attached
// to it.
//
// Each subscriber receives the state of its session, followed by every later event
// of that session. There must be no gaps. Suppose that batch 1 is granted a key, and the
// process misses those events but sees batch 2 applied. A group ignores a batch that
// arrives after a later one, so the process concludes that batch 1 had no effect. It submits
// the request again, and waits forever behind its own lease.
//
// The package is deterministic and uses no goroutines, locks or clocks.

// Subscriber receives the changes of one session. Its methods must not block or
// call the Table.
type Subscriber interface {
	comparable
	// Installed delivers the session's state. It replaces all events up to the
	// state's index.
	Installed(statemachine.SessionState)
	// Applied delivers the session's events from one log entry. The Subscriber may
	// retain events, which is never empty, but must not modify it.
	Applied(index statemachine.Index, events []statemachine.Event)
}

// Fanout holds the subscriptions of one replica. It is not safe for concurrent use.
type Fanout[S Subscriber] struct {
	byOwner   map[statemachine.Owner]*subscription[S]
	bySession map[statemachine.SessionID]*subscription[S]
}

// subscription is the only subscription of one owner.
type subscription[S Subscriber] struct {
	subscriber S
	session    statemachine.SessionID // 0 if the owner has none
	index      statemachine.Index     // of the last state delivered
	events     []statemachine.Event   // collected during Publish
}

// NewFanout returns an empty Table.
func NewFanout[S Subscriber]() *Fanout[S] {
	return &Fanout[S]{map[statemachine.Owner]*subscription[S]{}, map[statemachine.SessionID]*subscription[S]{}}
}

// Subscribe delivers the state of the owner's session in m to s, and makes s the
// owner's only subscriber. m must include every entry published so far, and may
// be ahead of them. A replaced subscriber is not notified.
func (t *Fanout[S]) Subscribe(m *statemachine.Machine, owner statemachine.Owner, s S) {
	state := m.SessionState(owner)
	if old := t.byOwner[owner]; old != nil {
		t.setSession(old, 0)
	}
	sub := &subscription[S]{subscriber: s, index: state.Index}
	t.byOwner[owner] = sub
	t.setSession(sub, state.Session)
	s.Installed(state)
}

// Unsubscribe removes s if it is still the owner's subscriber.
func (t *Fanout[S]) Unsubscribe(owner statemachine.Owner, s S) {
	if sub := t.byOwner[owner]; sub != nil && sub.subscriber == s {
		t.setSession(sub, 0)
		delete(t.byOwner, owner)
	}
}

// Reset delivers a new state to every subscriber. It must be called when the
// replica installs a snapshot, which produces no events.
func (t *Fanout[S]) Reset(m *statemachine.Machine) {
	for _, owner := range t.owners() {
		t.Subscribe(m, owner, t.byOwner[owner].subscriber)
	}
}

// Subscribers returns all subscribers, sorted by owner.
func (t *Fanout[S]) Subscribers() (all []S) {
	for _, owner := range t.owners() {
		all = append(all, t.byOwner[owner].subscriber)
	}
	return all
}

// Publish delivers the events of one log entry. It must be called in log order.
// Its cost does not depend on the number of subscribers.
func (t *Fanout[S]) Publish(index statemachine.Index, events []statemachine.Event) {
	var affected []*subscription[S]
	for _, e := range events {
		sub := t.lookup(e)
		// Subscribe may have read a machine that was ahead of the published entries. The
		// state that it delivered then already includes this entry.
		if sub == nil || index <= sub.index {
			continue
		}
		if e, ok := e.(statemachine.SessionOpened); ok {
			t.setSession(sub, e.Session)
		}
		if sub.events == nil {
			affected = append(affected, sub)
		}
		sub.events = append(sub.events, e)
	}
	for _, sub := range affected {
		sub.subscriber.Applied(index, sub.events)
		sub.events = nil
	}
}

// lookup returns the subscription that e concerns, or nil. The result of an OpenSession is looked
// up by owner, because the subscription has no session ID before it.
func (t *Fanout[S]) lookup(e statemachine.Event) *subscription[S] {
	switch e := e.(type) {
	case statemachine.SessionOpened:
		return t.byOwner[e.Owner]
	case statemachine.SessionRejected:
		return t.byOwner[e.Owner]
	}
	return t.bySession[statemachine.SessionOf(e)]
}

// setSession files sub under the session id in bySession. An id of 0 only removes it.
func (t *Fanout[S]) setSession(sub *subscription[S], id statemachine.SessionID) {
	delete(t.bySession, sub.session)
	sub.session = id
	if id != 0 {
		t.bySession[id] = sub
	}
}

func (t *Fanout[S]) owners() []statemachine.Owner {
	return slices.SortedFunc(maps.Keys(t.byOwner), func(a, b statemachine.Owner) int { return bytes.Compare(a[:], b[:]) })
}
