package expiry

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// newDeferringLeader returns a leader whose entries grant one waiter each. Keys a and b have just
// been released, and each has three readers whose grants are deferred.
func newDeferringLeader(t *testing.T) *group {
	g := &group{t: t, machine: statemachine.New(statemachine.Bootstrap{Group: 1, MaxEntryKeys: 1}), proposer: New(retry)}
	g.open(1)
	g.proposer.Promote(g.now)
	request := func(key string, mode statemachine.Mode) statemachine.Seq {
		g.seq++
		g.send(1, statemachine.Acquire{Seq: g.seq, Claims: []statemachine.Claim{{Key: key, Mode: mode}}, Wait: true, TTL: time.Hour})
		return g.seq
	}
	writers := []statemachine.Seq{request("a", statemachine.Exclusive), request("b", statemachine.Exclusive)}
	for range 4 {
		request("a", statemachine.Shared)
		request("b", statemachine.Shared)
	}
	require.Empty(t, g.due().Batches)
	for _, seq := range writers {
		g.send(1, statemachine.Release{Seq: seq})
	}
	return g
}

func TestProposer_Resume(t *testing.T) {
	t.Run("continues after a short pause", func(t *testing.T) {
		g := newDeferringLeader(t)
		for g.machine.HasDeferredKeys() {
			require.True(t, g.sooner)
			batches := g.due().Batches
			require.Len(t, batches, 1)
			g.commit(batches)
			require.Empty(t, g.run(time.Duration(g.now)+batchInterval))
		}
		require.Zero(t, g.machine.Stats().Waiters)
		require.Empty(t, g.run(time.Minute))
	})

	t.Run("repeats a lost batch", func(t *testing.T) {
		g := newDeferringLeader(t)
		require.Len(t, g.run(retry), 1)
		require.Len(t, g.due().Batches, 1)
	})

	t.Run("keys take turns", func(t *testing.T) {
		g := newDeferringLeader(t)
		g.commit(g.due().Batches)
		g.at(batchInterval)
		g.commit(g.due().Batches)
		for _, key := range []string{"a", "b"} {
			summary, _ := g.machine.KeySummary(key, 0)
			require.Len(t, summary.Holders, 2, key)
		}
	})
}

// openClients opens a session with the given name for each of n owners, from first on.
func (g *group) openClients(name string, first statemachine.NodeID, n int) (owners []statemachine.NodeID) {
	for id := first; len(owners) < n; id++ {
		open := statemachine.OpenSession{Owner: owner(id), Process: statemachine.Process{Client: name}, MaxSessions: 4096}
		g.commit([][]statemachine.Command{{open}})
		owners = append(owners, id)
	}
	return owners
}

// fill gives an owner leases on as many keys as one entry handles.
func (g *group) fill(id statemachine.NodeID, ttl, maxHold time.Duration) {
	for range statemachine.MaxEntryKeys / statemachine.MaxClaims {
		g.seq++
		a := statemachine.Acquire{Seq: g.seq, TTL: ttl, MaxHold: maxHold}
		for i := range statemachine.MaxClaims {
			a.Claims = append(a.Claims, statemachine.Claim{Key: fmt.Sprintf("%d/%03d", g.seq, i), Mode: statemachine.Exclusive})
		}
		g.send(id, a)
	}
}

func TestProposer_ManySessionsExpire(t *testing.T) {
	const sessions = 4
	start := func(t *testing.T) (*group, []statemachine.NodeID) {
		g := newLeader(t)
		large := g.openClients("faulty", 10, sessions)
		for _, id := range large {
			g.fill(id, time.Second, 0)
		}
		return g, large
	}

	t.Run("one full entry at a time", func(t *testing.T) {
		g, large := start(t)
		g.run(time.Second)
		for _, id := range large {
			batches := g.run(time.Duration(g.now) + retry/2)
			require.Equal(t, [][]statemachine.Command{{g.expireOf(id, time.Second)}}, batches)
			g.commit(batches)
			require.True(t, g.sooner)
		}
		require.Zero(t, g.machine.Stats().Leases)
	})

	t.Run("another name does not wait", func(t *testing.T) {
		g, _ := start(t)
		other := g.openClients("other", 20, 1)[0]
		g.fill(other, time.Second, 0)
		g.run(time.Second)
		require.Contains(t, g.due().Batches, []statemachine.Command{g.expireOf(other, time.Second)})
	})

	t.Run("smallest session first", func(t *testing.T) {
		g, _ := start(t)
		small := g.openClients("faulty", 20, 1)[0]
		g.lease(small, time.Second, 0)
		g.run(time.Second)
		require.Equal(t, []statemachine.Command{g.expireOf(small, time.Second)}, g.due().Batches[0])
	})
}

func TestProposer_ManyTimersElapse(t *testing.T) {
	const entries = 3
	start := func(t *testing.T) *group {
		g := newLeader(t)
		for range entries {
			g.fill(1, time.Hour, time.Second)
		}
		return g
	}

	t.Run("one full entry at a time", func(t *testing.T) {
		g := start(t)
		g.run(time.Second)
		for range entries {
			batches := g.run(time.Duration(g.now) + retry/2)
			require.Len(t, batches, 1)
			g.commit(batches)
			require.True(t, g.sooner)
			require.Empty(t, g.run(time.Duration(g.now)+batchInterval))
		}
		require.Zero(t, g.machine.Stats().Leases)
	})

	t.Run("continues after a lost entry", func(t *testing.T) {
		g := start(t)
		require.Len(t, g.run(time.Second+retry), 1)
		require.Equal(t, time.Second+retry+(entries-1)*batchInterval, g.runUntilFree(time.Minute))
	})

	t.Run("another name does not wait", func(t *testing.T) {
		g := start(t)
		const later = time.Second + time.Millisecond
		other := g.lease(2, time.Hour, later)
		g.run(later)
		require.Equal(t, statemachine.ExpireMaxHold{Lease: other}, g.one(g.due()))
	})
}
