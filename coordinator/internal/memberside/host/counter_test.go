package host

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// clockOffset takes the clock of a bubble to the year 2030.
const clockOffset = 30 * 365 * 24 * time.Hour

func trueReading() uint64 { return uint64(clock.TokenAt(time.Now().Add(clockOffset))) }

// setClocks gives the nodes clocks in 2030, with the given errors. Later changes of skew take
// effect at the next start.
func (cl *cluster) setClocks(skew map[nodeID]time.Duration) {
	cl.configure = func(cfg *Config) {
		offset := clockOffset + skew[cfg.Node]
		cfg.Env.TokenClock = func() time.Time { return time.Now().Add(offset) }
		cfg.Env.DisableLeaderBalancing = true
	}
}

// proposeOnce makes one attempt to commit a batch through a node.
func (cl *cluster) proposeOnce(via nodeID) error {
	batch := protocol.OpenBatch(protocol.MemberSession(statemachine.Owner{1}, via))
	done := make(chan error, 1)
	cl.nodes[via].in().Propose(1, batch, election, func(err error) { done <- err })
	return <-done
}

// proposeBatch commits a batch through a node, and returns the counter of the group afterwards.
func (cl *cluster) proposeBatch(via nodeID) uint64 {
	cl.waitFor(func() bool { return cl.proposeOnce(via) == nil })
	return cl.nodes[via].Status(1).Meta.Counter
}

// requireRaise asserts that the next batch through a node raises the counter to the true time.
func (cl *cluster) requireRaise(via nodeID) {
	cl.t.Helper()
	time.Sleep(election)
	before := trueReading()
	counter := cl.proposeBatch(via)
	// A peer's reading and its age are each rounded down to a microsecond.
	const rounding = 1
	require.GreaterOrEqual(cl.t, counter, before-rounding)
	require.LessOrEqual(cl.t, counter, trueReading())
}

// One clock of three jumps while its member runs. That has no effect, even if a peer is down.
func TestCounter_FollowsMedianClock(t *testing.T) {
	const year = 365 * 24 * time.Hour
	withCluster(t, func(t *testing.T, cl *cluster) {
		var jump atomic.Int64
		cl.configure = func(cfg *Config) {
			cfg.Env.TokenClock = func() time.Time { return time.Now().Add(clockOffset) }
			if cfg.Node == 1 {
				cfg.Env.TokenClock = func() time.Time { return time.Now().Add(clockOffset + time.Duration(jump.Load())) }
			}
		}
		jumpBothWays := func() {
			for _, by := range []time.Duration{year, -year} {
				jump.Store(int64(by))
				cl.requireRaise(1)
				time.Sleep(2 * exchangeInterval) // until node 2 knows the wrong time
				cl.requireRaise(2)
			}
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		jumpBothWays()
		cl.stop(3)
		jumpBothWays()
	})
}

// Two machines boot with wrong clocks, a minute apart. The first is corrected before the second
// boots, so only one clock is wrong at a time.
func TestCounter_CorrectedClockStopsCounting(t *testing.T) {
	const year = 365 * 24 * time.Hour
	withCluster(t, func(t *testing.T, cl *cluster) {
		var skew [4]atomic.Int64 // indexed by node
		cl.configure = func(cfg *Config) {
			own := &skew[cfg.Node]
			cfg.Env.TokenClock = func() time.Time { return time.Now().Add(clockOffset + time.Duration(own.Load())) }
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		for _, node := range []nodeID{2, 3} {
			cl.stop(node)
			skew[node].Store(int64(year))
			cl.start(node)
			cl.waitReady(node)
			cl.requireRaise(1)
			skew[node].Store(0)
			time.Sleep(time.Minute)
		}
	})
}

func TestCounter_IdleGroupWritesNothing(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.setClocks(nil)
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.requireRaise(1)
		before := cl.nodes[1].Status(1).Meta
		time.Sleep(3 * exchangeInterval)
		require.Equal(t, before, cl.nodes[1].Status(1).Meta)
		cl.requireRaise(1)
	})
}

func TestCounter_WrongClockRestartsWhilePeerIsDown(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.setClocks(map[nodeID]time.Duration{1: 5 * 365 * 24 * time.Hour})
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.stop(1, 3)
		cl.start(1)
		cl.requireRaise(1)
	})
}

func TestCounter_ClockIsSetAfterStart(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var offset atomic.Int64
		cl.peers = []nodeID{1}
		cl.configure = func(cfg *Config) {
			cfg.Env.TokenClock = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
		}
		cl.start(1)
		time.Sleep(3 * election)
		require.Zero(t, cl.proposeBatch(1), "the clock is not set")
		offset.Store(int64(clockOffset))
		cl.requireRaise(1)
	})
}

func TestCounter_WarnsWhenAhead(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		warned := func() bool {
			return strings.Contains(fmt.Sprint(cl.nodes[1].Membership().Warnings), "ahead of the clock")
		}
		skew := map[nodeID]time.Duration{1: maxCounterLead + 30*election}
		cl.peers = []nodeID{1}
		cl.setClocks(skew)
		cl.start(1)
		counter := cl.proposeBatch(1)
		require.False(t, warned())

		cl.stop(1)
		clear(skew)
		cl.start(1)
		require.Equal(t, counter, cl.proposeBatch(1))
		require.True(t, warned())
		time.Sleep(30 * election)
		require.False(t, warned())
	})
}
