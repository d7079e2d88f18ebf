package fanout

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// begin subscribes ownerA in steps, and returns the function that finishes the subscription.
func (r replica) begin() (s *recorder, state statemachine.SessionState, finish func()) {
	s = new(recorder)
	state = r.m.SessionState(ownerA)
	c := r.m.CopySession(ownerA)
	r.Begin(c, ownerA, s)
	return s, state, func() {
		c.Close()
		r.Finish(c, ownerA, state)
	}
}

func TestFinish_DeliversEventsAfterState(t *testing.T) {
	r := newReplica()
	r.publish(r.open(ownerA, 1))
	included := r.send(ownerA)
	s, state, finish := r.begin()
	during := r.publish(included, r.send(ownerA), r.send(ownerA))
	require.Empty(t, s.got)
	finish()
	after := r.publish(r.send(ownerA))
	require.Equal(t, []any{state, during[1], during[2], after[0]}, s.got)
}

func TestFinish_IgnoredAfterReset(t *testing.T) {
	r := newReplica()
	r.publish(r.open(ownerA, 1))
	s, _, finish := r.begin()
	r.send(ownerA)
	r.Reset(r.m)
	finish()
	require.Equal(t, []any{r.m.SessionState(ownerA)}, s.got)
}
