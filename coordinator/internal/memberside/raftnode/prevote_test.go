package raftnode

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
)

func TestTieBreaker(t *testing.T) {
	own := preVote{candidate: 2, term: 8, log: leadership.Position{Term: 7, Index: 70}}
	for name, test := range map[string]struct {
		other  preVote
		yields bool
	}{
		"lower node ID":  {preVote{1, 8, own.log}, true},
		"higher node ID": {preVote{3, 8, own.log}, false},
		"longer log":     {preVote{3, 8, leadership.Position{Term: 7, Index: 71}}, true},
		"shorter log":    {preVote{1, 8, leadership.Position{Term: 7, Index: 69}}, false},
		"newer log":      {preVote{3, 8, leadership.Position{Term: 8, Index: 69}}, true},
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

// The PreVote request of the first follower is held until the second campaigns, so that they cross.
func TestTieBreaker_PreventsSplitVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var muted, requests atomic.Uint64
		held := make(chan func(), 1)
		c := start(t, 3, withTap(func(m raftpb.Message, send func()) bool {
			if m.From == muted.Load() {
				return true // its pings continue, so nobody campaigns early
			}
			if m.Type != raftpb.RequestPreVote || muted.Load() == 0 || m.To == muted.Load() {
				return false
			}
			switch requests.Add(1) {
			case 1:
				held <- send
				return true
			case 2:
				sendFirst := <-held
				sendFirst()
			}
			return false
		}))
		c.delay(election / 200)
		time.Sleep(5 * election)
		leader := c.leader(1)
		term := leader.node.Leader(1).Term
		muted.Store(uint64(leader.id))
		require.Equal(t, term+1, c.leader(1, leader).node.Leader(1).Term)
		require.GreaterOrEqual(t, requests.Load(), uint64(2), "both followers must have campaigned")
	})
}
