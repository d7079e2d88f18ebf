package host

import (
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
)

// Nobody else can notice that a sole voter does not write its log.
func TestLag_SoleVoterBlockedOnDisk(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var blocked atomic.Bool
		defer blocked.Store(false)
		cl.peers = []nodeID{1}
		cl.configure = func(cfg *Config) {
			cfg.Env.OnLogWrite = func(entryBytes int, _ bool) {
				if entryBytes > 0 {
					blockWhile(&blocked)()
				}
			}
		}
		cl.start(1)
		cl.waitReady(1)
		blocked.Store(true)
		defer cl.write(1, election)()
		cl.waitFor(func() bool { return lagOf(cl.nodes[1].Membership(), 1).Cause == catalog.LagDiskBlocked })
		require.Zero(t, cl.nodes[1].Membership().Groups[0].Running)
		blocked.Store(false)
		cl.waitFor(cl.healthy)
	})
}

// One group blocks the apply worker that it shares with another, on the leader.
func TestLag_WaitsForBlockedApplyWorker(t *testing.T) {
	// With one worker, all groups share it.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	withCluster(t, func(t *testing.T, cl *cluster) {
		var blocked atomic.Bool
		defer blocked.Store(false)
		cl.peers = []nodeID{1}
		cl.configure = func(cfg *Config) {
			cfg.Bootstrap.Groups = 2
			cfg.Env.OnApply = func(_, _, _ uint64) { blockWhile(&blocked)() }
		}
		cl.start(1)
		cl.waitCaughtUp(1)
		time.Sleep(15 * election)
		require.True(t, cl.healthy(), "the leader's empty entry is not waiting to be applied")

		batch, err := statemachine.AppendBatch(nil, statemachine.Batch{})
		require.NoError(t, err)
		blocked.Store(true)
		for _, group := range []statemachine.GroupID{2, 1} {
			cl.nodes[1].in().raft.node().Propose(group, batch, election, func(error) {})
			time.Sleep(election)
		}
		time.Sleep(14 * election)
		require.Equal(t, catalog.LagNotApplying, lagOf(cl.nodes[1].Membership(), 1).Cause)
		blocked.Store(false)
		cl.waitFor(cl.healthy)
	})
}

func TestLag_SilentLearner(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var muted atomic.Bool
		muted.Store(true)
		cl.configure = func(cfg *Config) {
			cfg.Env.InterceptRaft = func(_, _ string, frame []byte, send func([]byte) error) error {
				if cfg.Node == 4 && muted.Load() {
					return nil
				}
				return send(frame)
			}
		}
		leader, _ := cl.startGroup()
		cl.start(4)
		cl.commitChange(leader, catalog.Change{Op: catalog.OpResize, Size: 4})
		cl.waitFor(func() bool { return lagOf(cl.nodes[leader].Membership(), 4).Cause == catalog.LagSilent })
		muted.Store(false)
		cl.waitCaughtUp(4)
		cl.waitFor(cl.healthy)
	})
}
