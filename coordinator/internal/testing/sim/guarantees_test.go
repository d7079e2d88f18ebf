package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/statemachine"
)

// newScripted returns a three-node simulation with no callers or faults. One
// clock is 5% slow and another is 5% fast.
func newScripted(seed int64) *simulation {
	sim := newSimulation(seed, config{
		members: 3, groups: 1, keys: 3, faultPhase: time.Hour,
		latency: span{time.Millisecond, 20 * time.Millisecond}, think: span{time.Hour, time.Hour}, dumpEvery: 1,
	}, nil)
	sim.begin()
	for i, n := range sim.nodes {
		n.clock.setRate(0, []float64{0.95, 1.05, 1}[(int(seed)+i)%3])
	}
	sim.heal()
	return sim
}

// acquire starts a caller that waits for a key and then holds it for an hour.
func (n *node) acquire(key int, ttl time.Duration) *call {
	d := n.drivers[0]
	c := newCaller(n, 1)
	n.callers = append(n.callers, c)
	c.acquire([]groupRequest{{d, session.Request{
		Claims: []statemachine.Claim{{Key: d.g.keys[key], Mode: statemachine.Exclusive}}, Wait: true, TTL: ttl,
	}, 0}}, time.Hour)
	return c.calls[0]
}

func (c *call) is(p phase) func() bool { return func() bool { return c.phase == p } }

// holderAndWaiter makes node 1 hold key 0 while node 2, the leader, waits for it.
func holderAndWaiter(t *testing.T, sim *simulation) (holder, waiter *call) {
	sim.groups[0].setLeader(sim.nodes[1])
	holder = sim.nodes[0].acquire(0, ttlShort)
	require.True(t, sim.until(time.Second, holder.is(held)), "%v", sim)
	waiter = sim.nodes[1].acquire(0, ttlShort)
	require.True(t, sim.until(time.Second, waiter.is(queued)), "%v", sim)
	return holder, waiter
}

// A node whose replica stops applying, and that cannot switch to another member,
// must stop renewing. Otherwise it would block the key forever with a lease that
// it considers lost.
func TestStalledReplica_LeaseIsFreed(t *testing.T) {
	for seed := range int64(20) {
		sim := newScripted(seed + 1)
		holder, waiter := holderAndWaiter(t, sim)
		sim.nodes[0].replicas[0].stalled++
		sim.cfg.pinned = true
		// New requests must not keep the session alive.
		for i := range 100 {
			sim.after(time.Duration(i)*100*time.Millisecond, func() { sim.nodes[0].acquire(1, ttlLong) })
		}
		// The node renews for one more TTL, and the lease expires one TTL later. Add 5%
		// for clock drift and a margin of TTL/2.
		require.True(t, sim.until(ttlShort*21/10+ttlShort/2, waiter.is(held)), "seed %d: %v", seed+1, sim)
		require.Equal(t, lost, holder.phase, "seed %d", seed+1)
		require.Nil(t, sim.failure)
	}
}

// The input that resumes the node both expires the waiter and revokes it. The revocation must win.
func TestSuspension_RevokedWaiterIsNotResubmitted(t *testing.T) {
	sim := newScripted(1)
	_, waiter := holderAndWaiter(t, sim)
	g, n := sim.groups[0], waiter.driver.n
	g.setLeader(sim.nodes[2])
	summary, _ := g.oracle.machine.KeySummary(g.keys[0], 1)
	revocation := statemachine.Revoke{Key: g.keys[0], Token: summary.Queue[0].Token}

	n.suspended++
	g.propose(sim.nodes[2], controlBatch(revocation), func() {})
	sim.after(ttlShort, func() {
		n.suspended--
		n.resume()
		n.reconnect()
	})
	require.True(t, sim.until(3*ttlShort, waiter.is(finished)), "%v", sim)
	require.Nil(t, sim.failure)
	require.Equal(t, 1, sim.count["requeued"])
	require.Len(t, waiter.ids, 1)
}

// G3: a partitioned holder's validity ends before the leader expires its lease,
// even if the holder's clock is 5% slow and the leader's is 5% fast. The same run
// must fail at 8%, which shows that the test reaches the margin.
func TestClockDrift_ValidityEndsBeforeExpiry(t *testing.T) {
	run := func(seed int64, drift float64) *simulation {
		sim := newScripted(seed)
		sim.nodes[0].clock.setRate(sim.now, 1-drift)
		sim.nodes[1].clock.setRate(sim.now, 1+drift)
		sim.groups[0].setLeader(sim.nodes[1])
		holder := sim.nodes[0].acquire(0, ttlLong)
		require.True(t, sim.until(time.Second, holder.is(held)), "%v", sim)
		sim.until(sim.groups[0].random.between(ttlLong, 2*ttlLong), never)
		sim.nodes[0].blockedOut++
		sim.until(2*ttlLong, never)
		require.NotZero(t, sim.count["expired"], "seed %d", seed)
		return sim
	}
	for seed := range int64(20) {
		require.Nil(t, run(seed+1, 0.05).failure)
		violation := run(seed+1, 0.08).failure
		require.NotNil(t, violation, "seed %d", seed+1)
		require.Equal(t, "G3", violation.kind, "%v", violation)
	}
}

// G5: repeated leaderless periods shorter than TTL/2 cause no lease loss.
func TestElections_KeepLeases(t *testing.T) {
	for seed := range int64(20) {
		sim := newScripted(seed + 1)
		holder, waiter := holderAndWaiter(t, sim)
		g := sim.groups[0]
		before := sim.count["elections"]
		for range 20 {
			g.leader = nil
			g.electionBlocks++
			sim.until(g.random.between(0, ttlShort/2-50*time.Millisecond), never)
			g.electionBlocks--
			g.elect()
			// Allow at least one round trip between elections.
			sim.until(g.random.between(ttlShort/4, ttlShort), never)
			require.True(t, holder.valid(), "seed %d: %v", seed+1, sim)
		}
		require.GreaterOrEqual(t, sim.count["elections"], before+20)
		require.Equal(t, queued, waiter.phase)
		require.Zero(t, sim.count["losses"]+sim.count["requeued"]+sim.count["expired"])
		require.Nil(t, sim.failure)
	}
}

// G6: a crashed holder's key is regranted within about two TTLs plus election
// time, even if leaders change more often than once per TTL.
func TestElections_DeadHolderExpires(t *testing.T) {
	for seed := range int64(20) {
		sim := newScripted(seed + 1)
		holder, waiter := holderAndWaiter(t, sim)
		sim.nodes[0].stop(time.Hour)
		g := sim.groups[0]
		var again func()
		again = func() {
			g.elect()
			sim.after(g.random.between(ttlShort/8, ttlShort/4), again)
		}
		again()
		require.True(t, sim.until(2*ttlShort*21/20+2*electionTimeout, waiter.is(held)), "seed %d: %v", seed+1, sim)
		require.Greater(t, sim.count["elections"], 5)
		require.NotZero(t, sim.count["expired"])
		require.False(t, holder.valid())
		require.Nil(t, sim.failure)
	}
}

func never() bool { return false }

// Correct code never triggers the oracle, so test it with invalid events.
func TestOracle_DetectsViolations(t *testing.T) {
	id := func(seq statemachine.Seq) statemachine.LeaseID {
		return statemachine.LeaseID{Session: 1, Seq: seq}
	}
	addRequest := func(o *oracle, seq statemachine.Seq) {
		o.recordClaims(statemachine.Batch{Session: 1, Commands: []statemachine.Command{
			statemachine.Acquire{Seq: seq, Claims: []statemachine.Claim{{Key: "k", Mode: statemachine.Exclusive}}},
		}})
	}
	for _, c := range []struct {
		name, kind string
		events     []statemachine.Event
	}{
		{"two holders", "G1", []statemachine.Event{
			statemachine.Granted{Lease: id(1), Token: 1}, statemachine.Granted{Lease: id(2), Token: 2},
		}},
		{"repeated token", "G2", []statemachine.Event{
			statemachine.Granted{Lease: id(1), Token: 5}, statemachine.Ended{Lease: id(1)},
			statemachine.Granted{Lease: id(2), Token: 5},
		}},
		{"waiter overtakes waiter", "G7", []statemachine.Event{
			statemachine.Queued{Lease: id(1)}, statemachine.Queued{Lease: id(2)},
			statemachine.Granted{Lease: id(2), Token: 1},
		}},
		{"try overtakes waiter", "G7", []statemachine.Event{
			statemachine.Queued{Lease: id(1)}, statemachine.Granted{Lease: id(2), Token: 1},
		}},
		{"duplicate batch", "G9", []statemachine.Event{
			statemachine.Applied{Session: 1, Number: 3}, statemachine.Applied{Session: 1, Number: 3},
		}},
		{"batch of an older session", "G9", []statemachine.Event{
			statemachine.Applied{Session: 2, Number: 1}, statemachine.Applied{Session: 1, Number: 9},
		}},
		{"grant after end", "G9", []statemachine.Event{
			statemachine.Granted{Lease: id(1), Token: 1}, statemachine.Ended{Lease: id(1)},
			statemachine.Granted{Lease: id(1), Token: 2},
		}},
		{"queued after grant", "G9", []statemachine.Event{
			statemachine.Granted{Lease: id(1), Token: 1}, statemachine.Queued{Lease: id(1)},
		}},
		{"end of unknown request", "G9", []statemachine.Event{statemachine.Ended{Lease: id(7)}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			sim := newSimulation(1, config{members: 1, groups: 1, keys: 1, dumpEvery: 1}, nil)
			o := sim.groups[0].oracle
			addRequest(o, 1)
			addRequest(o, 2)
			for i, e := range c.events {
				require.Nil(t, sim.failure, "at event %d", i)
				o.event(e)
			}
			require.NotNil(t, sim.failure)
			require.Equal(t, c.kind, sim.failure.kind)
		})
	}
}
