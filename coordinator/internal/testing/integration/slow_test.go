package integration

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/member/host"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// In virtual time, only the injected delays take time.
func TestSlowLeader_StepsDownUntilRecovered(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	// With several groups, a writer could wait for a mutex during a sync, which stops the clock.
	for fault, counts := range map[string][]int{"fsync": {1}, "network": {1, 3}} {
		for _, groups := range counts {
			runInBubble(t, fmt.Sprint(fault, "/", groups), func(t *testing.T) { testSlowLeader(t, fault, groups) })
		}
	}
}

func testSlowLeader(t *testing.T, fault string, groups int) {
	var fsync atomic.Int64
	c := newGatedCluster(t, func(env *hooks.Env, cfg *member.Config) {
		cfg.Groups, env.DisableLeaderBalancing, env.OnApply = groups, false, nil
		slowLog := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if cfg.NodeID == 1 && (op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData) {
				time.Sleep(time.Duration(fsync.Load()))
			}
			return nil
		}))
		env.FileSystems = host.FileSystems{Log: slowLog}
	})
	c.failover.Store(true)
	inject := func(d time.Duration) {
		if fault == "fsync" {
			fsync.Store(int64(d))
			return
		}
		for other := 2; other <= 4; other++ {
			c.network.Delay(c.address(1), c.address(other), d/4, d/4)
			c.network.Delay(c.address(other), c.address(1), d/4, d/4)
		}
	}
	defer inject(0)
	client, err := coordinator.Connect(hooks.With(t.Context(), hooks.Env{
		Network: c.network.Host(c.address(4)),
	}), coordinator.ClientConfig{Cluster: "gated", Name: "client", Seeds: []string{c.address(1)}, TLS: transport.Insecure})
	require.NoError(t, err)
	defer client.Close()

	// pairs returns the duration of concurrent pairs on a healthy member and on a client.
	pairs := func() time.Duration {
		time.Sleep(200 * time.Millisecond)
		start := time.Now()
		var wg sync.WaitGroup
		for i := range 2 * groups {
			key := fmt.Sprint(i)
			for c.node(2).controls.Group(key) != i/2+1 {
				key += "x"
			}
			wg.Go(func() {
				lease, err := []*coordinator.Coordinator{c.node(2).Coordinator, client}[i%2].Acquire(harness.Context(t), key)
				require.NoError(t, err)
				harness.Release(t, lease)
			})
		}
		wg.Wait()
		return time.Since(start)
	}
	leads := func() bool {
		return slices.ContainsFunc(c.node(2).Status().Groups, func(g coordinator.GroupStatus) bool { return g.Leader == 1 })
	}
	var elected atomic.Bool
	go func() {
		for wait.Sleep(t.Context(), 100*time.Millisecond) {
			elected.CompareAndSwap(false, leads())
		}
	}()
	c.moveLeader(1)
	time.Sleep(10 * time.Second) // for leader balancing
	pairs()

	inject(700 * time.Millisecond)
	start, took := time.Now(), make(chan time.Duration, 1)
	go func() {
		// A late heartbeat can cause an election before the node counts as slow.
		for (leads() || !c.node(1).Status().Member.Slow) && time.Since(start) < 25*time.Second {
			time.Sleep(100 * time.Millisecond)
		}
		took <- time.Since(start)
	}()
	before := pairs()
	for len(took) == 0 {
		pairs()
	}
	elapsed := <-took
	t.Logf("pairs took %v; leadership was held for %v", before, elapsed)
	require.GreaterOrEqual(t, before, 700*time.Millisecond)
	require.Less(t, elapsed, 10*time.Second)
	time.Sleep(time.Second)
	elected.Store(false)
	inject(120 * time.Millisecond) // still slow, but a transfer to the node would succeed
	for range 20 {
		require.Less(t, pairs(), 10*time.Millisecond)
		time.Sleep(time.Second)
	}
	require.False(t, elected.Load())
	for i, n := range c.nodes {
		require.Equal(t, i == 0, n.Status().Member.Slow)
	}

	inject(0)
	for start = time.Now(); c.node(1).Status().Member.Slow; pairs() {
		require.Less(t, time.Since(start), 30*time.Second)
		time.Sleep(time.Second)
	}
	t.Logf("recovered after %v", time.Since(start))
	time.Sleep(15 * time.Second) // for leader balancing
	require.False(t, elected.Load(), "the groups went back to their former leader")
}
