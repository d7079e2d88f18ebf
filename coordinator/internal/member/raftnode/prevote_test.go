package raftnode

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/member/leadership/failover"
)

func TestTieBreaker(t *testing.T) {
	own := preVote{candidate: 2, term: 8, log: failover.Position{Term: 7, Index: 70}}
	for name, test := range map[string]struct {
		other  preVote
		yields bool
	}{
		"lower node ID":  {preVote{1, 8, own.log}, true},
		"higher node ID": {preVote{3, 8, own.log}, false},
		"longer log":     {preVote{3, 8, failover.Position{Term: 7, Index: 71}}, true},
		"shorter log":    {preVote{1, 8, failover.Position{Term: 7, Index: 69}}, false},
		"newer log":      {preVote{3, 8, failover.Position{Term: 8, Index: 69}}, true},
		"other term":     {preVote{1, 9, own.log}, false},
	} {
		simulate(t, name, func(t *testing.T) {
			const margin = time.Second
			var b tieBreaker
			b.receive(test.other)
			time.Sleep(margin / 2)
			b.send(4, own)
			b.send(5, own)
			require.False(t, b.yielded(4, margin), "an earlier request has not crossed")
			b.grant(test.other.candidate)
			require.Equal(t, test.yields, b.yielded(4, margin))
			require.False(t, b.yielded(4, margin/2), "the grant is too old")

			b.receive(test.other)
			require.Equal(t, test.yields, b.yielded(4, margin))
			time.Sleep(margin)
			b.send(4, own)
			require.False(t, b.yielded(4, margin), "the next campaign must count")
			require.Equal(t, test.yields, b.yielded(5, margin))
		})
	}
}

// After a long quiescence, both followers campaign at their next tick.
func TestTieBreaker_PreventsSplitVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, s := startTracked(t)
		c.delay(election / 200) // makes the requests cross
		c.awaitQuiesced(s, 1)
		time.Sleep(2 * election)
		dead := c.leader(1)
		term := dead.node.Leader(1).Term
		dead.stop()
		before := s.preVotes.Load()
		for _, p := range c.running() {
			p.node.engine.wake(p.node.replica(1))
		}
		require.Equal(t, term+1, c.leader(1).node.Leader(1).Term)
		require.EqualValues(t, 2, s.preVotes.Load()-before, "both followers must have campaigned")
	})
}
