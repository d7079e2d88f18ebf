package expiry

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func TestProposer_LimitsKeysOfTimers(t *testing.T) {
	const perEntry = statemachine.MaxEntryKeys / statemachine.MaxClaims
	g := newLeader(t)
	for seq := range statemachine.Seq(perEntry + 1) {
		a := statemachine.Acquire{Seq: seq + 1, TTL: time.Hour, MaxHold: time.Second}
		for i := range statemachine.MaxClaims {
			a.Claims = append(a.Claims, statemachine.Claim{Key: fmt.Sprintf("%d/%03d", seq, i), Mode: statemachine.Exclusive})
		}
		g.send(1, a)
	}
	batches := g.run(time.Second + 2*batchInterval)
	require.Len(t, batches, 2)
	require.Len(t, batches[0], perEntry)
	require.Len(t, batches[1], 1)
}

// newDeferringLeader returns a leader whose entries grant one waiter each. Keys a and b have just been
// released, and each has three readers whose grants are deferred.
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
