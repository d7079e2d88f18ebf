package raftnode

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// awaitEnd waits until a lease in group 1 ends for the given reason.
func (p *peer) awaitEnd(id statemachine.LeaseID, reason statemachine.EndReason) {
	p.cluster.t.Helper()
	p.sinks[0].awaitEvent(p.cluster.t, statemachine.Ended{Lease: id, Reason: reason})
}

func TestLeaderLoop(t *testing.T) {
	const ttl = 8 * election

	simulate(t, "expires a lease one TTL after the last renewal", func(t *testing.T) {
		c := start(t, 3)
		leader := c.leader(1)
		holder := c.other(leader)
		id := holder.acquire(1, "k", ttl)
		for range 6 {
			time.Sleep(ttl / 2)
			holder.send(1)
		}
		require.Zero(t, leader.node.Stats(1).ExpireProposed)
		renewed := time.Now()
		holder.stop()
		leader.awaitEnd(id, statemachine.EndExpired)
		require.Equal(t, ttl, time.Since(renewed))
		require.NotZero(t, leader.node.Stats(1).ExpireProposed)
	})

	simulate(t, "does not repeat a command during a slow commit", func(t *testing.T) {
		var slow atomic.Bool
		p := start(t, 1, withConfig(func(cfg *Config) {
			cfg.OnLogWrite = func(entryBytes int, _ bool) {
				if entryBytes > 0 && slow.Swap(false) {
					time.Sleep(15 * cfg.ElectionTimeout)
				}
			}
		})).peers[1]
		id := p.acquire(1, "k", ttl)
		slow.Store(true)
		p.awaitEnd(id, statemachine.EndExpired)
		require.EqualValues(t, 1, p.node.Stats(1).ExpireProposed)
	})

	simulate(t, "repeats a command whose proposal failed", func(t *testing.T) {
		p := start(t, 1).peers[1]
		id := p.acquire(1, "k", ttl)
		synctest.Wait() // Dragonboat reports the election on another goroutine, and that would end the pause
		paused := &p.node.replica(1).transfer.proposalsPaused
		paused.Store(true)
		time.Sleep(ttl + election)
		require.True(t, p.holds(id))
		paused.Store(false)
		p.awaitEnd(id, statemachine.EndExpired)
	})

	simulate(t, "repeats a barrier that failed", func(t *testing.T) {
		var dropReads atomic.Bool
		c := start(t, 3, withTap(func(m raftpb.Message, _ func()) bool {
			return dropReads.Load() && m.Type == raftpb.HeartbeatResp && m.Hint != 0
		}))
		next := c.other(c.leader(1))
		id := next.acquire(1, "k", ttl)
		dropReads.Store(true)
		c.transfer(1, next)
		for range 12 {
			next.send(1) // the responses keep the leader from stepping down
			time.Sleep(election / 4)
		}
		require.Zero(t, next.node.Stats(1).Promotions)
		dropReads.Store(false)
		next.awaitEnd(id, statemachine.EndExpired)
	})

	simulate(t, "enforces a max hold that it received in a snapshot", func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		lagging := c.other(leader)
		c.partition(lagging)
		leader.seq++
		leader.send(1, statemachine.Acquire{
			Seq: 1, Claims: []statemachine.Claim{{Key: "k", Mode: statemachine.Exclusive}}, TTL: time.Hour, MaxHold: 3 * ttl,
		})
		id := statemachine.LeaseID{Session: leader.sessions[0], Seq: 1}
		leader.compactLog()
		c.network.HealAll()
		lagging.sinks[0].awaitSnapshot(t)
		c.transfer(1, lagging)
		require.True(t, lagging.holds(id))
		lagging.awaitEnd(id, statemachine.EndMaxHold)
	})

	simulate(t, "expires the leases of a dead leader", func(t *testing.T) {
		c := start(t, 3)
		dead := c.leader(1)
		id := dead.acquire(1, "k", ttl)
		dead.stop()
		c.first().awaitEnd(id, statemachine.EndExpired)
		require.NotZero(t, c.leader(1).node.Stats(1).Promotions)
	})

	simulate(t, "a restart does not shorten a TTL", func(t *testing.T) {
		c := start(t, 3)
		p := c.other(c.leader(1))
		id, granted := p.acquire(1, "k", ttl), time.Now()
		p.stop()
		require.NoError(t, p.start())
		p.send(1)
		p.awaitEnd(id, statemachine.EndExpired)
		require.GreaterOrEqual(t, time.Since(granted), ttl)
	})

	simulate(t, "enforces max hold after a restart", func(t *testing.T) {
		p := start(t, 1).peers[1]
		p.send(1, statemachine.Acquire{
			Seq: 1, Claims: []statemachine.Claim{{Key: "k", Mode: statemachine.Exclusive}}, TTL: time.Hour, MaxHold: ttl,
		})
		time.Sleep(ttl / 2)
		p.stop()
		id := statemachine.LeaseID{Session: p.sessions[0], Seq: 1}
		restarted := time.Now()
		require.NoError(t, p.start())
		p.awaitEnd(id, statemachine.EndMaxHold)
		// The timer starts when the grant is replayed, at the first tick or earlier.
		require.WithinRange(t, time.Now(), restarted.Add(ttl), restarted.Add(ttl+p.node.cfg.timing().tick()))
	})

	simulate(t, "grants a grace period after a suspend", func(t *testing.T) {
		var clk jumpingClock
		c := start(t, 3, withConfig(func(cfg *Config) { cfg.Clock = &clk }))
		leader := c.leader(1)
		id := c.other(leader).acquire(1, "k", ttl)
		time.Sleep(election)
		promotions := leader.node.Stats(1).Promotions
		clk.offset.Add(int64(ttl)) // the lease now looks overdue
		resumed := time.Now()
		leader.awaitEnd(id, statemachine.EndExpired)
		require.GreaterOrEqual(t, time.Since(resumed), ttl/2)
		require.Greater(t, leader.node.Stats(1).Promotions, promotions)
	})

	simulate(t, "frequent elections do not extend a lease past twice its TTL", func(t *testing.T) {
		c := start(t, 3)
		dead := c.other(c.leader(1))
		id := dead.acquire(1, "k", ttl)
		dead.stop()
		for range 8 {
			c.transfer(1, c.other(c.leader(1)))
			time.Sleep(ttl / 4)
		}
		require.False(t, c.first().holds(id))
	})
}

// jumpingClock simulates a system suspend, which advances the lease clock but
// not the runtime's timers.
type jumpingClock struct{ offset atomic.Int64 }

func (c *jumpingClock) Now() clock.Instant {
	return runtimeClock{}.Now().Add(time.Duration(c.offset.Load()))
}

// Replication does not need the leader's apply loop, so a stall causes no
// election. A dead holder's lease must expire anyway (G6).
func TestStepDown_WithStalledApplyLoop(t *testing.T) {
	testutil.Integration(t) // blocks on a mutex, which needs the real clock
	c := start(t, 3, detectSlow())
	leader := c.leader(1)
	dead := c.other(leader)
	id := dead.acquire(1, "k", 4*election)
	third := c.other(leader, dead)
	stuck := leader.sinks[0]
	stuck.mu.Lock() // blocks Sink.Applied and thus the apply loop
	defer stuck.mu.Unlock()
	dead.send(1) // the leader may still apply this batch
	dead.send(1) // but not this one, so its Expire commands are outdated
	dead.stop()
	eventually(t, "a slow leader", leader.node.Slow)
	leader.node.StepDown(t.Context(), 1, 0, 0)
	third.awaitEnd(id, statemachine.EndExpired)
	require.Equal(t, third.id, third.node.Leader(1).Leader)
}
