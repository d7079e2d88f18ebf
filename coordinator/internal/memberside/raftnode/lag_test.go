package raftnode

import (
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

func TestLagMonitor_Patience(t *testing.T) {
	for election, checks := range map[time.Duration]int{
		100 * time.Millisecond: 10,
		400 * time.Millisecond: 3,
		500 * time.Millisecond: 2,
		5 * time.Second:        2,
	} {
		require.Equal(t, checks, newLagMonitor(election).patience, "election timeout %v", election)
	}
}

func TestLagMonitor_IgnoresEntriesInFlight(t *testing.T) {
	const (
		term            = 1
		leader          = catalog.ReplicaID(1)
		follower        = catalog.ReplicaID(2)
		entriesPerCheck = 10
	)
	l := newLagMonitor(time.Second)
	commit := uint64(entriesPerCheck)
	l.reset(term, commit)
	// In check, the follower acknowledges the log up to commit-missing. The leader then commits
	// more entries, which are still in flight when it checks the follower.
	check := func(missing uint64) []catalog.Lag {
		l.observe(follower, &raftpb.Message{Type: raftpb.ReplicateResp, Term: term, LogIndex: commit - missing})
		commit += entriesPerCheck
		l.checkFollowers([]catalog.ReplicaID{follower}, commit)
		return l.lags(leader)
	}

	for range 2 * l.patience {
		require.Empty(t, check(0))
	}
	for range l.patience - 1 {
		require.Empty(t, check(1))
	}
	want := catalog.Lag{Replica: follower, Entries: entriesPerCheck + 1, Cause: catalog.LagCatchingUp}
	require.Equal(t, []catalog.Lag{want}, check(1))
}

func TestLagMonitor_BlockedLeaderReportsNoFollower(t *testing.T) {
	l := newLagMonitor(time.Second)
	l.reset(1, 0)
	for range l.patience {
		l.checkFollowers([]catalog.ReplicaID{2, 3}, 0)
	}
	require.Empty(t, l.lags(1))
}
