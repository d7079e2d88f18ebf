package protocol

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

var ownerA, ownerB = statemachine.Owner{1}, statemachine.Owner{2}

type entry struct {
	index  statemachine.Index
	events []statemachine.Event
}

// part returns e with only the events in [from, to).
func (e entry) part(from, to int) entry { return entry{e.index, e.events[from:to]} }

// recorder collects states and entries in the order of delivery.
type recorder struct{ got []any }

func (r *recorder) Installed(state statemachine.SessionState) { r.got = append(r.got, state) }

func (r *recorder) Applied(index statemachine.Index, events []statemachine.Event) {
	r.got = append(r.got, entry{index, events})
}

// replica applies entries and publishes them in separate steps.
type replica struct {
	*Fanout[*recorder]
	m *statemachine.Machine
}

func newReplica() replica {
	return replica{NewFanout[*recorder](), statemachine.New(statemachine.Bootstrap{Group: 1})}
}

func (r replica) subscribe(owner statemachine.Owner) (*recorder, statemachine.SessionState) {
	s := new(recorder)
	r.Subscribe(r.m, owner, s)
	return s, r.m.SessionState(owner)
}

func (r replica) apply(b statemachine.Batch) entry {
	index := r.m.Meta().Applied + 1
	return entry{index, r.m.Apply(index, b)}
}

func (r replica) open(owner statemachine.Owner, maxSessions uint64) entry {
	return r.apply(statemachine.Batch{Commands: []statemachine.Command{
		statemachine.OpenSession{Owner: owner, Process: statemachine.Process{Client: string(owner[:1])}, MaxSessions: maxSessions},
	}})
}

func (r replica) send(owner statemachine.Owner, commands ...statemachine.Command) entry {
	s := r.m.SessionState(owner)
	return r.apply(statemachine.Batch{Session: s.Session, Owner: owner, Number: s.LastBatch + 1, Commands: commands})
}

func (r replica) publish(log ...entry) []entry {
	for _, e := range log {
		r.Publish(e.index, e.events)
	}
	return log
}

func TestPublish_RoutesByOwner(t *testing.T) {
	r := newReplica()
	b, _ := r.subscribe(ownerB)
	a, empty := r.subscribe(ownerA)
	acquire := statemachine.Acquire{Seq: 1, Claims: []statemachine.Claim{{Key: "k", Mode: statemachine.Exclusive}}, Wait: true, TTL: time.Second}
	log := r.publish(
		r.open(ownerB, 1),
		r.open(ownerA, 1), // reclaims B
		r.send(ownerA, acquire),
		r.open(ownerB, 1), // rejected
		r.open(ownerB, 2),
		r.send(ownerB, acquire),                      // makes the lease of A contended
		r.send(ownerA, statemachine.Release{Seq: 1}), // grants the key to B
		r.open(statemachine.Owner{3}, 3),
	)
	require.Equal(t, []any{empty, log[1].part(1, 2), log[2], log[5].part(2, 3), log[6].part(0, 2)}, a.got)
	require.Equal(t, []any{empty, log[0], log[1].part(0, 1), log[3], log[4], log[5].part(0, 2), log[6].part(2, 3)}, b.got)
	require.Equal(t, []*recorder{a, b}, r.Subscribers())
	require.Len(t, r.bySession, 2, "the reclaimed session is forgotten")
}

// Entries that the state already covers are not delivered, even if they open an
// earlier session of the same owner.
func TestSubscribe_MachineAheadOfPublish(t *testing.T) {
	r := newReplica()
	covered := []entry{r.open(ownerA, 1), r.open(ownerB, 1), r.open(ownerA, 1), r.send(ownerA)}
	a, state := r.subscribe(ownerA)
	r.publish(covered...)
	log := r.publish(r.send(ownerA))
	require.Equal(t, []any{state, log[0]}, a.got)
}

func TestSubscribe_ReplacesSubscriber(t *testing.T) {
	r := newReplica()
	r.publish(r.open(ownerA, 1))
	old, _ := r.subscribe(ownerA)
	a, state := r.subscribe(ownerA)
	r.Unsubscribe(ownerA, old) // must not remove its replacement
	log := r.publish(r.send(ownerA))
	r.Unsubscribe(ownerA, a)
	r.publish(r.send(ownerA))
	require.Equal(t, []any{state}, old.got)
	require.Equal(t, []any{state, log[0]}, a.got)
	require.Equal(t, NewFanout[*recorder](), r.Fanout)
}

func TestReset_FollowsNewSession(t *testing.T) {
	r := newReplica()
	r.publish(r.open(ownerA, 1))
	a, before := r.subscribe(ownerA)
	r.open(ownerB, 1)
	r.open(ownerA, 1)
	r.Reset(r.m)
	after := r.m.SessionState(ownerA)
	log := r.publish(r.send(ownerA))
	require.Equal(t, []any{before, after, log[0]}, a.got)
	require.Len(t, r.bySession, 1)
}
