package expiry

import (
	"fmt"
	"math/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

const retry = 300 * time.Millisecond

// group is a state machine and a Proposer with a manual clock.
type group struct {
	t        *testing.T
	now      clock.Instant
	machine  *statemachine.Machine
	proposer *Proposer
	index    statemachine.Index
	seq      statemachine.Seq
	sooner   bool // result of the last Observe
}

// newGroup returns a follower of a group in which nodes 1 to 3 have empty sessions.
func newGroup(t *testing.T) *group {
	g := &group{t: t, machine: statemachine.New(statemachine.Bootstrap{Group: 1}), proposer: New(retry)}
	g.proposer.Reset(g.now, g.machine)
	for node := statemachine.NodeID(1); node <= 3; node++ {
		g.open(node)
	}
	return g
}

// newLeader returns a group whose Proposer was promoted at time zero.
func newLeader(t *testing.T) *group {
	g := newGroup(t)
	g.proposer.Promote(g.now)
	return g
}

func owner(node statemachine.NodeID) statemachine.Owner { return statemachine.Owner{byte(node)} }

func (g *group) open(node statemachine.NodeID) {
	g.commit([][]statemachine.Command{{statemachine.OpenSession{Owner: owner(node), Process: statemachine.Process{Node: node}, MaxSessions: 3}}})
}

// batch returns the next batch of a node.
func (g *group) batch(node statemachine.NodeID, commands ...statemachine.Command) statemachine.Batch {
	s := g.machine.SessionState(owner(node))
	return statemachine.Batch{Session: s.Session, Owner: owner(node), Number: s.LastBatch + 1, Commands: commands}
}

// send applies the next batch of a node.
func (g *group) send(node statemachine.NodeID, commands ...statemachine.Command) {
	g.apply(g.batch(node, commands...))
}

// lease acquires a new key for a node.
func (g *group) lease(node statemachine.NodeID, ttl, maxHold time.Duration) statemachine.LeaseID {
	g.seq++
	b := g.batch(node, statemachine.Acquire{
		Seq: g.seq, Claims: []statemachine.Claim{{Key: fmt.Sprint("key-", g.seq), Mode: statemachine.Exclusive}},
		TTL: ttl, MaxHold: maxHold,
	})
	g.apply(b)
	id := statemachine.LeaseID{Session: b.Session, Seq: g.seq}
	_, held := g.machine.Lease(id)
	require.True(g.t, held)
	return id
}

func (g *group) apply(b statemachine.Batch) {
	g.index++
	events := g.machine.Apply(g.index, b)
	g.sooner = g.proposer.Observe(g.now, g.machine, events)
}

// at sets the clock to d.
func (g *group) at(d time.Duration) { g.now = clock.Instant(d) }

// run advances the clock to d and calls Due as the leader loop would. It returns
// the proposed batches without applying them.
func (g *group) run(d time.Duration) [][]statemachine.Command {
	var proposed [][]statemachine.Command
	for g.now < clock.Instant(d) {
		plan := g.due()
		proposed = append(proposed, plan.Batches...)
		g.now = min(plan.Wake, clock.Instant(d))
	}
	return proposed
}

// due asks for a plan, which must not be a barrier.
func (g *group) due() Plan {
	plan := g.proposer.Due(g.now, g.machine)
	require.False(g.t, plan.Barrier, "at %v", time.Duration(g.now))
	require.Greater(g.t, plan.Wake, g.now)
	return plan
}

// commit applies proposed batches.
func (g *group) commit(batches [][]statemachine.Command) {
	for _, commands := range batches {
		g.apply(statemachine.Batch{Commands: commands})
	}
}

// one returns the only command of a plan.
func (g *group) one(plan Plan) statemachine.Command {
	require.Len(g.t, plan.Batches, 1)
	require.Len(g.t, plan.Batches[0], 1)
	return plan.Batches[0][0]
}

// expireOf returns the Expire command for a node's last batch.
func (g *group) expireOf(node statemachine.NodeID, ttl time.Duration) statemachine.Expire {
	s := g.machine.SessionState(owner(node))
	return statemachine.Expire{Session: s.Session, LastBatch: s.LastBatch, TTL: ttl}
}

func TestProposer_Expire(t *testing.T) {
	t.Run("due after the TTL", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		require.Empty(t, g.run(2*time.Second))
		require.Equal(t, g.expireOf(1, 2*time.Second), g.one(g.due()))
	})

	t.Run("counts from the last renewal", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		for renewed := time.Second; renewed <= 10*time.Second; renewed += time.Second {
			require.Empty(t, g.run(renewed))
			g.send(1)
		}
		require.Empty(t, g.run(12*time.Second))
		require.Equal(t, g.expireOf(1, 2*time.Second), g.one(g.due()))
	})

	t.Run("no requests", func(t *testing.T) {
		g := newLeader(t)
		g.send(1)
		require.Empty(t, g.run(time.Minute))
	})

	t.Run("sessions are independent", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.lease(2, 2*time.Second, 0)
		g.run(time.Second)
		g.send(1)
		require.Empty(t, g.run(2*time.Second))
		require.Equal(t, g.expireOf(2, 2*time.Second), g.one(g.due()))
	})

	t.Run("covers waiters", func(t *testing.T) {
		g := newLeader(t)
		id := g.lease(1, time.Hour, 0)
		g.due()
		lease, _ := g.machine.Lease(id)
		g.send(2, statemachine.Acquire{Seq: 1, Claims: lease.Claims, Wait: true, TTL: 2 * time.Second})
		require.True(t, g.sooner, "a shorter TTL needs an earlier poll")
		require.Empty(t, g.run(2*time.Second))
		require.Equal(t, g.expireOf(2, 2*time.Second), g.one(g.due()))
	})

	t.Run("names the largest due TTL", func(t *testing.T) {
		g := newLeader(t)
		for _, ttl := range []time.Duration{3 * time.Second, time.Second, 2 * time.Second} {
			g.lease(1, ttl, 0)
		}
		g.proposer.Promote(g.now)
		g.at(2500 * time.Millisecond)
		g.proposer.last = g.now // avoid pause detection
		require.Equal(t, g.expireOf(1, 2*time.Second), g.one(g.due()))
	})

	t.Run("proposed again for a larger TTL", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.lease(1, 2*time.Second+retry/2, 0)
		require.Empty(t, g.run(2*time.Second))
		require.Equal(t, g.expireOf(1, 2*time.Second), g.one(g.due()))
		require.Empty(t, g.due().Batches)
		require.Empty(t, g.run(2*time.Second+retry/2))
		require.Equal(t, g.expireOf(1, 2*time.Second+retry/2), g.one(g.due()))
	})

	t.Run("retried if lost", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.run(2 * time.Second)
		require.Len(t, g.due().Batches, 1)
		require.Empty(t, g.run(2*time.Second+retry))
		require.Equal(t, g.expireOf(1, 2*time.Second), g.one(g.due()))
	})

	t.Run("canceled by a renewal", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.run(2 * time.Second)
		lost := g.due().Batches
		g.send(1)
		require.Empty(t, g.run(3*time.Second))
		g.commit(lost) // the proposal was only delayed
		require.False(t, g.sooner)
		require.Equal(t, 1, g.machine.Stats().Leases, "Expire refers to an older batch")
		require.Empty(t, g.due().Batches)
	})

	t.Run("not repeated once applied", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.run(2 * time.Second)
		g.commit(g.due().Batches)
		require.Zero(t, g.machine.Stats().Leases)
		require.Empty(t, g.run(10*time.Second))
	})

	t.Run("continues after the per-entry limit", func(t *testing.T) {
		g := newLeader(t)
		const leases = 2*statemachine.MaxExpiriesPerEntry + statemachine.MaxExpiriesPerEntry/2
		for range leases {
			g.lease(1, 2*time.Second, 0)
		}
		g.run(2 * time.Second)
		for _, remaining := range []int{leases - statemachine.MaxExpiriesPerEntry, statemachine.MaxExpiriesPerEntry / 2, 0} {
			plan := g.due()
			require.Equal(t, g.expireOf(1, 2*time.Second), g.one(plan))
			require.Empty(t, g.due().Batches, "one entry at a time")
			g.commit(plan.Batches)
			require.True(t, g.sooner)
			require.Equal(t, remaining, g.machine.Stats().Leases)
		}
		require.Empty(t, g.due().Batches)
	})

	t.Run("unobserved batch counts as a renewal", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.run(2 * time.Second)
		// Apply a batch without calling Observe.
		g.index++
		g.machine.Apply(g.index, g.batch(1))
		require.Empty(t, g.run(4*time.Second))
		require.Equal(t, g.expireOf(1, 2*time.Second), g.one(g.due()))
	})
}

func TestProposer_ResetRestartsDeadlines(t *testing.T) {
	g := newLeader(t)
	g.lease(1, 2*time.Second, 0)
	limited := g.lease(2, time.Hour, 2*time.Second)
	g.run(1900 * time.Millisecond)
	g.proposer.Reset(g.now, g.machine)
	require.False(t, g.proposer.IsLeader())
	g.proposer.Promote(g.now)
	require.Empty(t, g.run(3900*time.Millisecond))
	require.Equal(t, [][]statemachine.Command{
		{g.expireOf(1, 2*time.Second)}, {statemachine.ExpireMaxHold{Lease: limited}},
	}, g.due().Batches)
}

func TestProposer_ResetDropsOldState(t *testing.T) {
	g := newLeader(t)
	g.lease(1, time.Hour, time.Second)
	g.proposer.Reset(g.now, newGroup(t).machine)
	require.Empty(t, g.proposer.timers.queues)
	require.Empty(t, g.proposer.timers.byTimer)
	require.Empty(t, g.proposer.sessions)
}

// The requests that CloseSession leaves behind expire without waiting for their TTL.
func TestProposer_ClosedSession(t *testing.T) {
	g := newLeader(t)
	for range 2 * statemachine.MaxExpiriesPerEntry {
		g.lease(1, time.Minute, 0)
	}
	g.lease(1, time.Hour, 0)
	require.Empty(t, g.due().Batches)
	g.send(1, statemachine.CloseSession{})
	require.True(t, g.sooner)
	want := g.expireOf(1, time.Hour)
	require.Equal(t, want, g.one(g.due())) // this proposal is lost
	require.Empty(t, g.run(retry))
	for _, remaining := range []int{1, 0} {
		plan := g.due()
		require.Equal(t, want, g.one(plan))
		require.Empty(t, g.due().Batches, "one entry at a time")
		g.commit(plan.Batches)
		require.True(t, g.sooner)
		require.Equal(t, remaining, g.machine.Stats().Leases)
	}
	require.Empty(t, g.run(time.Minute))
	require.Empty(t, g.proposer.sessions)
}

func TestProposer_ForgetsDeletedSessions(t *testing.T) {
	g := newGroup(t)
	g.at(time.Second)
	g.send(1)
	g.lease(2, time.Hour, time.Hour)
	g.send(3)
	g.open(4) // reclaims session 1
	g.send(2, statemachine.CloseSession{})
	require.Len(t, g.proposer.sessions, 1)
	require.Empty(t, g.proposer.timers.queues)
	_, ok := g.proposer.LastRenewal(1)
	require.False(t, ok)
	renewed, _ := g.proposer.LastRenewal(3)
	require.Equal(t, g.now, renewed)
}

func TestProposer_Wake(t *testing.T) {
	t.Run("no requests", func(t *testing.T) {
		g := newLeader(t)
		require.Equal(t, g.now.Add(time.Second), g.due().Wake)
	})

	t.Run("sixteenth of the smallest TTL", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 8*time.Second, 0)
		g.lease(2, 4*time.Second, 0)
		require.Equal(t, g.now.Add(250*time.Millisecond), g.due().Wake)
	})

	t.Run("at most one second", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, time.Hour, 0)
		require.Equal(t, g.now.Add(time.Second), g.due().Wake)
	})

	t.Run("earlier deadline", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.run(1950 * time.Millisecond)
		require.Equal(t, clock.Instant(2*time.Second), g.due().Wake)
	})

	t.Run("earlier max hold", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, time.Hour, 100*time.Millisecond)
		require.Equal(t, g.now.Add(100*time.Millisecond), g.due().Wake)
	})

	t.Run("earlier retry", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 16*time.Second, 0)
		g.run(16 * time.Second)
		require.Len(t, g.due().Batches, 1)
		require.Equal(t, g.now.Add(retry), g.due().Wake)
	})

	t.Run("new smallest TTL", func(t *testing.T) {
		g := newLeader(t)
		g.due()
		g.lease(1, 4*time.Second, 0)
		require.True(t, g.sooner)
		g.due()
		g.lease(1, 4*time.Second, 0)
		require.False(t, g.sooner)
	})

	t.Run("tiny TTL does not cause spinning", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 1, 0)
		g.at(time.Millisecond)
		plan := g.due()
		require.Len(t, plan.Batches, 1)
		require.GreaterOrEqual(t, plan.Wake, g.now.Add(time.Millisecond))
	})
}

// Plans must not depend on map iteration order.
func TestProposer_Deterministic(t *testing.T) {
	seed := int64(testutil.Seed(t))
	history := func() []Plan {
		random := rand.New(rand.NewSource(seed))
		g := newLeader(t)
		var plans []Plan
		for range 2_000 {
			node := statemachine.NodeID(1 + random.Intn(3))
			switch random.Intn(12) {
			case 0, 1, 2, 3:
				maxHold := time.Duration(random.Intn(3)) * time.Second
				g.lease(node, time.Duration(1+random.Intn(4))*time.Second, maxHold)
			case 4:
				g.send(node, statemachine.CloseSession{})
				g.open(node)
			case 5:
				g.proposer.Promote(g.now)
			case 6:
				g.proposer.Reset(g.now, g.machine)
				g.proposer.Promote(g.now)
			case 7:
				g.send(node)
			default:
				g.now = g.now.Add(time.Duration(random.Intn(400)) * time.Millisecond)
				plan := g.proposer.Due(g.now, g.machine)
				plans = append(plans, plan)
				if plan.Barrier {
					g.proposer.Promote(g.now)
				}
				if random.Intn(2) == 0 {
					g.commit(plan.Batches)
				}
			}
		}
		return plans
	}
	first := history()
	require.NotEmpty(t, first)
	require.Equal(t, first, history())
}

func TestProposer_Leadership(t *testing.T) {
	t.Run("follower proposes nothing", func(t *testing.T) {
		g := newGroup(t)
		g.lease(1, 2*time.Second, time.Second)
		g.at(time.Minute)
		require.Equal(t, Plan{}, g.proposer.Due(g.now, g.machine))
		g.proposer.Promote(g.now)
		require.NotEmpty(t, g.due().Batches)
		g.proposer.Demote()
		require.Equal(t, Plan{}, g.proposer.Due(g.now, g.machine))
	})

	t.Run("grace period after promotion", func(t *testing.T) {
		g := newGroup(t)
		g.lease(1, 2*time.Second, 0)
		g.at(1900 * time.Millisecond)
		g.proposer.Promote(g.now)
		require.Empty(t, g.run(2900*time.Millisecond))
		require.Equal(t, g.expireOf(1, 2*time.Second), g.one(g.due()))
	})

	t.Run("renewal during the grace period", func(t *testing.T) {
		g := newGroup(t)
		g.lease(1, 2*time.Second, 0)
		g.at(1900 * time.Millisecond)
		g.proposer.Promote(g.now)
		require.Empty(t, g.run(2800*time.Millisecond))
		g.send(1)
		require.Empty(t, g.run(4800*time.Millisecond))
		require.Len(t, g.due().Batches, 1)
	})

	t.Run("frequent elections", func(t *testing.T) {
		for _, every := range []time.Duration{2 * time.Second / 10, 2 * time.Second / 3, 14 * time.Second / 10, 19 * time.Second / 10} {
			t.Run(every.String(), func(t *testing.T) {
				g := newLeader(t)
				g.lease(1, 2*time.Second, 0)
				var proposed [][]statemachine.Command
				for next := every; len(proposed) == 0; next += every {
					require.Less(t, g.now, clock.Instant(4*time.Second+every))
					proposed = g.run(min(next, 4*time.Second))
					if g.now == clock.Instant(4*time.Second) {
						proposed = append(proposed, g.due().Batches...)
						break
					}
					g.proposer.Demote()
					g.proposer.Promote(g.now)
				}
				require.NotEmpty(t, proposed)
				require.GreaterOrEqual(t, g.now, clock.Instant(2*time.Second))
				require.LessOrEqual(t, g.now, clock.Instant(4*time.Second))
			})
		}
	})

	t.Run("promotion clears pending proposals", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.run(2 * time.Second)
		require.Len(t, g.due().Batches, 1)
		g.proposer.Promote(g.now.Add(-10 * time.Second))
		g.proposer.last = g.now
		require.Len(t, g.due().Batches, 1)
	})

	t.Run("demoted after a pause", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.lease(2, 8*time.Second, 0)
		g.due()
		g.at(500 * time.Millisecond)
		g.due()
		g.at(1000*time.Millisecond + 1)
		require.Equal(t, Plan{Barrier: true}, g.proposer.Due(g.now, g.machine))
		require.False(t, g.proposer.IsLeader())
		require.Equal(t, Plan{}, g.proposer.Due(g.now, g.machine), "a barrier has to be passed first")
	})

	t.Run("grace period after a pause", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, 2*time.Second, 0)
		g.due()
		g.at(2500 * time.Millisecond) // long past the deadline
		require.True(t, g.proposer.Due(g.now, g.machine).Barrier)
		g.proposer.Promote(g.now)
		require.Empty(t, g.run(3500*time.Millisecond))
		require.Len(t, g.due().Batches, 1)
	})

	t.Run("pause without requests is ignored", func(t *testing.T) {
		g := newLeader(t)
		g.send(1)
		g.due()
		g.at(time.Hour)
		g.due()
	})
}

func TestProposer_MaxHold(t *testing.T) {
	t.Run("ends the lease", func(t *testing.T) {
		g := newLeader(t)
		id := g.lease(1, time.Hour, 3*time.Second)
		require.Empty(t, g.run(3*time.Second))
		plan := g.due()
		require.Equal(t, statemachine.ExpireMaxHold{Lease: id}, g.one(plan))
		g.commit(plan.Batches)
		require.Zero(t, g.machine.Stats().Leases)
		require.Empty(t, g.run(10*time.Second))
	})

	t.Run("no grace period", func(t *testing.T) {
		g := newGroup(t)
		id := g.lease(1, time.Hour, 3*time.Second)
		g.at(3 * time.Second)
		g.proposer.Promote(g.now)
		require.Equal(t, statemachine.ExpireMaxHold{Lease: id}, g.one(g.due()))
	})

	t.Run("not extended by renewals", func(t *testing.T) {
		g := newLeader(t)
		g.lease(1, time.Hour, 3*time.Second)
		g.run(2 * time.Second)
		g.send(1)
		g.run(3 * time.Second)
		require.Len(t, g.due().Batches, 1)
	})

	t.Run("starts at the grant", func(t *testing.T) {
		g := newLeader(t)
		first := g.lease(1, time.Hour, 0)
		lease, _ := g.machine.Lease(first)
		g.send(2, statemachine.Acquire{Seq: 1, Claims: lease.Claims, Wait: true, TTL: time.Hour, MaxHold: 3 * time.Second})
		require.Empty(t, g.run(5*time.Second))
		g.send(1, statemachine.Release{Seq: first.Seq})
		require.Empty(t, g.run(8*time.Second))
		require.Equal(t, statemachine.ExpireMaxHold{Lease: statemachine.LeaseID{Session: 2, Seq: 1}}, g.one(g.due()))
	})

	t.Run("wakes the loop early", func(t *testing.T) {
		g := newLeader(t)
		g.due()
		g.lease(1, time.Hour, 100*time.Millisecond)
		require.True(t, g.sooner)
		g.lease(1, time.Hour, time.Hour)
		require.False(t, g.sooner)
	})

	t.Run("retried if lost", func(t *testing.T) {
		g := newLeader(t)
		id := g.lease(1, time.Hour, 3*time.Second)
		g.run(3 * time.Second)
		require.Len(t, g.due().Batches, 1)
		require.Empty(t, g.run(3*time.Second+retry))
		require.Equal(t, statemachine.ExpireMaxHold{Lease: id}, g.one(g.due()))
	})

	t.Run("split across entries", func(t *testing.T) {
		g := newLeader(t)
		for range statemachine.MaxExpiriesPerEntry + 1 {
			g.lease(1, time.Hour, 3*time.Second)
		}
		g.run(3 * time.Second)
		batches := g.run(3*time.Second + batchInterval)
		require.Len(t, batches, 1)
		require.Len(t, batches[0], statemachine.MaxExpiriesPerEntry)
		g.commit(batches)
		g.at(3*time.Second + 2*batchInterval)
		g.commit([][]statemachine.Command{{g.one(g.due())}})
		require.Zero(t, g.machine.Stats().Leases)
	})

	t.Run("released leases are not tracked", func(t *testing.T) {
		g := newGroup(t)
		for range 1000 {
			id := g.lease(1, time.Hour, time.Hour)
			g.send(1, statemachine.Release{Seq: id.Seq})
		}
		require.Empty(t, g.proposer.timers.queues)
		require.Empty(t, g.proposer.timers.byTimer)
	})

	t.Run("granted and released in one batch", func(t *testing.T) {
		g := newLeader(t)
		g.send(1,
			statemachine.Acquire{Seq: 1, Claims: []statemachine.Claim{{Key: "k", Mode: statemachine.Exclusive}}, TTL: time.Second, MaxHold: time.Second},
			statemachine.Release{Seq: 1})
		require.Empty(t, g.proposer.timers.queues)
	})
}

// hold acquires the key "k" for node 1 and returns the lease's timer of the given kind.
func (g *group) hold(kind statemachine.TimerKind, ttl time.Duration, o statemachine.Options) statemachine.Timer {
	g.send(1, statemachine.Acquire{Seq: 1, Claims: []statemachine.Claim{{Key: "k", Mode: statemachine.Exclusive}}, TTL: ttl, Options: o})
	h, held := g.machine.Holder("k")
	require.True(g.t, held)
	return statemachine.Timer{Lease: h.Lease, Token: h.Token, Kind: kind}
}

// runUntilFree is like run, but applies the proposals and stops once no key is in use.
// It returns the time at which it stopped.
func (g *group) runUntilFree(limit time.Duration) time.Duration {
	for {
		plan := g.due()
		g.commit(plan.Batches)
		if g.machine.Stats().Keys == 0 || g.now == clock.Instant(limit) {
			return time.Duration(g.now)
		}
		if len(plan.Batches) == 0 || !g.sooner {
			g.now = min(plan.Wake, clock.Instant(limit))
		}
	}
}

func (g *group) restart() {
	g.proposer.Reset(g.now, g.machine)
	g.proposer.Promote(g.now)
}

// The lease is granted at 0 s and is closed or revoked at 5 s. Each interruption is at 10 s.
func TestProposer_Timers(t *testing.T) {
	const d = 20 * time.Second
	for _, tt := range []struct {
		kind            statemachine.TimerKind
		options         statemachine.Options
		end, afterReset time.Duration
	}{
		{statemachine.TimerRevoke, statemachine.Options{}, 25 * time.Second, 30 * time.Second},
		{statemachine.TimerMinHold, statemachine.Options{MinHold: d}, 21 * time.Second, 31 * time.Second},
		{statemachine.TimerLockDelay, statemachine.Options{LockDelay: d}, 26 * time.Second, 31 * time.Second},
	} {
		for _, interruption := range []string{"none", "leader change", "reset"} {
			t.Run(tt.kind.String()+"/"+interruption, func(t *testing.T) {
				g := newGroup(t)
				timer := g.hold(tt.kind, d, tt.options)
				g.at(5 * time.Second)
				if tt.kind == statemachine.TimerRevoke {
					g.commit([][]statemachine.Command{{statemachine.Revoke{Key: "k", Token: timer.Token}}})
				} else {
					g.send(1, statemachine.CloseSession{})
				}
				g.proposer.Promote(g.now)
				require.Empty(t, g.run(10*time.Second))
				end := tt.end
				switch interruption {
				case "leader change":
					g.proposer.Demote()
					g.proposer.Promote(g.now)
				case "reset":
					g.restart()
					end = tt.afterReset
				}
				if tt.kind == statemachine.TimerRevoke {
					require.Empty(t, g.run(15*time.Second))
					g.send(1) // a renewal does not extend the timer
				}
				require.Empty(t, g.run(end))
				require.Equal(t, timer.Command(0), g.one(g.due())) // this proposal is lost
				require.Equal(t, end+retry, g.runUntilFree(time.Minute))
				require.Empty(t, g.proposer.timers.byTimer)
			})
		}
	}
}

func TestProposer_LockDelayFollowsExpiry(t *testing.T) {
	g := newLeader(t)
	g.hold(statemachine.TimerLockDelay, time.Minute, statemachine.Options{LockDelay: 100 * time.Millisecond})
	require.Equal(t, time.Minute+105*time.Millisecond, g.runUntilFree(time.Hour))
}

func TestProposer_Checkpoints(t *testing.T) {
	const minHold, end = 20 * time.Minute, 21 * time.Minute
	start := func(t *testing.T) *group {
		g := newLeader(t)
		g.hold(statemachine.TimerMinHold, time.Minute, statemachine.Options{MinHold: minHold})
		g.send(1, statemachine.Release{Seq: 1})
		return g
	}

	t.Run("one entry per interval", func(t *testing.T) {
		g := start(t)
		before := g.index
		require.Equal(t, end, g.runUntilFree(time.Hour))
		require.EqualValues(t, end/checkpointInterval, g.index-before)
	})

	t.Run("late checkpoints do not move the end", func(t *testing.T) {
		g := start(t)
		late := g.run(10 * time.Minute)
		g.commit([][]statemachine.Command{late[3], late[1], late[3]})
		require.Equal(t, end, g.runUntilFree(time.Hour))
	})

	t.Run("restart loses only the time since the last one", func(t *testing.T) {
		g := start(t)
		for i := range time.Duration(4) {
			g.runUntilFree((i + 1) * (3*time.Minute + 30*time.Second))
			g.restart()
		}
		require.Equal(t, end+4*30*time.Second, g.runUntilFree(time.Hour).Truncate(time.Microsecond))
	})

	t.Run("restarted follower catches up", func(t *testing.T) {
		g := start(t)
		g.run(10 * time.Minute)
		checkpoint := g.due().Batches
		g.proposer.Reset(g.now, g.machine)
		g.commit(checkpoint)
		g.at(15 * time.Minute)
		g.proposer.Promote(g.now)
		require.Equal(t, end, g.runUntilFree(time.Hour).Truncate(time.Microsecond))
	})
}

func TestProposer_DetachedLock(t *testing.T) {
	const s = time.Second
	lock := statemachine.DetachedLock{Key: "k", Token: 1}
	for name, tt := range map[string]struct{ extendAt, by, end time.Duration }{
		"longer":                       {30 * s, 200 * s, 240 * s},
		"shorter than the rest":        {30 * s, 20 * s, 105 * s},
		"shorter than at first":        {100 * s, 20 * s, 121 * s},
		"before a checkpoint commits":  {61 * s, 200 * s, 271 * s},
		"before the end of it commits": {106 * s, 20 * s, 127 * s},
	} {
		g := newLeader(t)
		g.send(1, statemachine.Acquire{Seq: 1, Claims: []statemachine.Claim{{Key: "k", Mode: statemachine.Exclusive}}, TTL: time.Minute})
		holder, _ := g.machine.Holder("k")
		session, _ := g.machine.Session(holder.Lease.Session)
		g.commit([][]statemachine.Command{{statemachine.Detach{DetachedLock: lock, Lease: holder.Lease, Owner: session.Owner, Duration: 100 * s}}})
		g.send(1, statemachine.Release{Seq: 1, Abandoned: true})
		late := g.run(tt.extendAt)
		g.commit([][]statemachine.Command{{statemachine.ExtendDetached{DetachedLock: lock, Duration: tt.by}}})
		g.commit(late)
		require.Equal(t, tt.end, g.runUntilFree(time.Hour).Round(time.Microsecond), name)
	}
}
