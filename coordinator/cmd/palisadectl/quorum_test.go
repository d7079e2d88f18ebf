package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/locktest"
)

func TestAwaitQuorumProblem_IgnoresElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 3)
		client := cluster.AddClient().Coordinator()
		await := func(needs groupFilter, d time.Duration) string {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			return awaitQuorumProblem(ctx, client, needs)
		}
		key := cluster.KeyIn(1, "k")
		leader := cluster.Leader(key)
		for _, peer := range []int{leader%3 + 1, (leader+1)%3 + 1} { // the client still reaches the leader
			cluster.Partition(leader, peer)
			cluster.Partition(peer, leader)
		}
		require.Empty(t, await(allGroups, 10*time.Second))
		require.NotEqual(t, leader, cluster.Leader(key))

		cluster.Node(cluster.Leader(key)).Kill()
		require.Empty(t, await(func(_, _ int) bool { return false }, 10*time.Second))
		require.Contains(t, await(groupOf(key), 2*time.Second), "no quorum in")
	})
}
