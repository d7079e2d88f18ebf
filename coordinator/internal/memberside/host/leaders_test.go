package host

import (
	"maps"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
)

func TestLeaderMover_LowDiskSpace(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var low atomic.Uint64 // ID of the node without space
		cl.configure = func(cfg *Config) {
			cfg.Env.Gauge = func(string) (uint64, error) {
				if uint64(cfg.Node) == low.Load() {
					return 0, nil
				}
				return datadir.ResumeFreeBytes, nil
			}
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		time.Sleep(election)
		leader := cl.nodes[1].Status(1).Leader
		stopped := leader%3 + 1
		cl.stop(stopped)

		// A write of the identity file that never ends must not delay the transfer.
		resume := make(chan struct{})
		defer close(resume)
		go cl.nodes[leader].in().id.Update(func(*datadir.State) bool { //nolint:errcheck // nothing is written
			<-resume
			return false
		})
		low.Store(uint64(leader))
		cl.waitFor(func() bool { return cl.nodes[leader].Accepting() != nil })
		time.Sleep(election / 2)
		require.Equal(t, stopped%3+1, cl.nodes[leader].Status(1).Leader)
	})
}

func TestResign_MovesEveryLeadership(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		time.Sleep(election)
		remaining := maps.Clone(cl.nodes)
		for len(remaining) > 1 { // the second leader must not pass the group back to the first
			leader := cl.nodes[1].Status(1).Leader
			delete(remaining, leader)
			cl.nodes[leader].Resign(t.Context())
			require.Contains(t, remaining, cl.nodes[leader].Status(1).Leader)
			time.Sleep(election / 10)
		}
	})
}
