package raftnode

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	sm "github.com/lni/dragonboat/v4/statemachine"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// acquireMany returns n commands for the seqs from first on. Each has its own key, or shares the given one.
func acquireMany(first statemachine.Seq, n int, sharedKey string) (commands []statemachine.Command) {
	for seq := first; len(commands) < n; seq++ {
		claim := statemachine.Claim{Key: fmt.Sprint("key-", seq), Mode: statemachine.Exclusive}
		if sharedKey != "" {
			claim = statemachine.Claim{Key: sharedKey, Mode: statemachine.Shared}
		}
		commands = append(commands, statemachine.Acquire{Seq: seq, Claims: []statemachine.Claim{claim}, TTL: time.Hour})
	}
	return commands
}

// deliveries is a Sink that lists the states and events that it receives.
type deliveries struct{ got []any }

func (d *deliveries) Installed(state statemachine.SessionState) { d.got = append(d.got, state) }
func (d *deliveries) Leader(protocol.LeaderInfo)                {}

func (d *deliveries) Applied(_ statemachine.Index, events []statemachine.Event) {
	d.got = append(d.got, events[len(events)-1])
}

func TestSubscribe_AppliesEntriesWhileCopying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := start(t, 1).leader(1)
		for commands := range slices.Chunk(acquireMany(1, copyStep+2, ""), statemachine.MaxEntryKeys) {
			p.send(1, commands...)
		}
		state := p.session(1)
		want := []any{state}

		// Each call releases the last request, which the first step has not copied.
		last := statemachine.Seq(copyStep + 2)
		p.node.replica(1).machine.afterCopyStep = func() {
			p.mustPropose(1, p.encode(1, statemachine.Release{Seq: last}))
			want = append(want, statemachine.Ended{Lease: statemachine.LeaseID{Session: state.Session, Seq: last}, Reason: statemachine.EndReleased})
			last--
		}
		sink := new(deliveries)
		p.node.Subscribe(1, p.owner(), sink)()
		require.Len(t, want, 3, "a state and one entry for each of two steps")
		require.Equal(t, want[1:], sink.got[1:])
		got := sink.got[0].(statemachine.SessionState)
		require.Equal(t, state.Index, got.Index)
		require.Len(t, got.Requests, copyStep+2)
	})
}

func TestApply_ReleasesLockBetweenFullEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := start(t, 1).leader(1)
		p.send(1)
		state := p.session(1)
		owner := p.owner()
		machine := p.node.replica(1).machine
		p.stop()

		var entries []sm.Entry
		var batches []*statemachine.Batch
		const perBatch = statemachine.MaxEntryKeys / 2
		for i := range 3 {
			entries = append(entries, sm.Entry{Index: uint64(state.Index) + uint64(100+i)})
			batches = append(batches, &statemachine.Batch{
				Session: state.Session, Owner: owner, Number: state.LastBatch + statemachine.BatchNumber(1+i),
				Commands: acquireMany(statemachine.Seq(1+i*perBatch), perBatch, ""),
			})
		}
		require.Equal(t, 2, machine.apply(entries, batches).count)
	})
}

func TestWaitKey_ManyHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := start(t, 1).leader(1)
		const holders = protocol.MaxPageHolders + 1
		p.send(1, acquireMany(1, holders, "shared")...)
		var digest uint64
		require.NoError(t, p.node.View(1, func(m *statemachine.Machine) { digest = protocol.Query{Key: "shared"}.Eval(m).Key.Digest() }))

		// The check of a small key does not wait for those of large ones.
		largeCheckMu := &p.node.replica(1).machine.watchers.largeCheckMu
		largeCheckMu.Lock()
		require.NoError(t, p.node.WaitKey(t.Context(), 1, "free", digest))
		largeCheckMu.Unlock()

		done := make(chan error, 1)
		go func() { done <- p.node.WaitKey(t.Context(), 1, "shared", digest) }()
		synctest.Wait()
		require.Empty(t, done)
		p.send(1, statemachine.Release{Seq: holders})
		require.NoError(t, <-done)
	})
}

func TestOnCommands_CountsKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reported atomic.Int64
		p := start(t, 1, withConfig(func(cfg *Config) {
			cfg.OnCommands = func(_ statemachine.Process, commands int) { reported.Store(int64(commands)) }
		})).leader(1)
		a := statemachine.Acquire{Seq: 1, TTL: time.Hour}
		for i := range statemachine.MaxClaims {
			a.Claims = append(a.Claims, statemachine.Claim{Key: fmt.Sprintf("%03d", i), Mode: statemachine.Exclusive})
		}
		p.send(1, a)
		p.send(1, statemachine.Release{Seq: 1})
		require.EqualValues(t, statemachine.MaxClaims/keysPerCommand, reported.Load())
	})
}
