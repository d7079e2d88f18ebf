package host

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// A new replica may run long before its leader adds it to the Raft membership. If
// the group serves reads, the replica responds to heartbeats during that time, but gets no entries.
func TestReplace_WaitingReplicaDoesNotLag(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var blocked atomic.Bool
		defer blocked.Store(false)
		cl.configure = blockStep(catalog.AddLearner, &blocked)
		cl.startGroup()
		blocked.Store(true)
		cl.wipe(3)
		cl.start(3)
		group := func() catalog.Group { return cl.nodes[1].in().id.State().Catalog.Groups[0] }
		cl.waitFor(func() bool { return !group().Stable() })

		read := func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), election)
			defer cancel()
			_, err := cl.nodes[1].Query(ctx, 1, protocol.Query{Linearizable: true})
			return err == nil
		}
		// A stall would be reported after about 12 election timeouts.
		for range 15 {
			cl.waitFor(read)
			time.Sleep(election)
		}
		require.False(t, group().Stable())
		learner, _ := group().In(cl.nodes[3].in().id.State().Store)
		running, _ := cl.nodes[3].in().raft.node().Report(1)
		require.Equal(t, learner.ID, running.ID, "the new replica must be running")
		for _, id := range cl.peers {
			report, _ := cl.nodes[id].in().raft.node().Report(1)
			for _, lag := range report.Lags {
				assert.NotEqual(t, learner.ID, lag.Replica, "lag of a replica that Raft does not have: %+v", lag)
			}
		}

		blocked.Store(false)
		cl.waitFor(func() bool { return group().Stable() })
	})
}
