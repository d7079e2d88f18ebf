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
	"github.com/palisade-go/palisade/internal/testutil"
)

// The new replica of a queued group runs long before its leader adds it to the Raft membership. If
// the group serves reads, the replica responds to heartbeats during that time, but gets no entries.
func TestReplace_QueuedGroupServesReads(t *testing.T) {
	testutil.Integration(t)
	const lastGroup = 33 // one more than may change at once
	withCluster(t, func(t *testing.T, cl *cluster) {
		var blocked atomic.Bool
		defer blocked.Store(false)
		cl.configure = func(cfg *Config) {
			cfg.Bootstrap.Groups = lastGroup
			cfg.Env.OnStep = func(step string) {
				if step == string(catalog.Promote) {
					blockWhile(&blocked)()
				}
			}
		}
		cl.startGroup()
		blocked.Store(true)
		cl.wipe(3)
		cl.start(3)
		group := func() catalog.Group { return cl.nodes[1].in().id.State().Catalog.Groups[lastGroup-1] }
		cl.waitFor(func() bool { return group().Queued })

		read := func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), election)
			defer cancel()
			_, err := cl.nodes[1].Query(ctx, lastGroup, protocol.Query{Linearizable: true})
			return err == nil
		}
		// A stall would be reported after about 12 election timeouts.
		for range 15 {
			cl.waitFor(read)
			time.Sleep(election)
		}
		require.True(t, group().Queued)
		learner, _ := group().In(cl.nodes[3].in().id.State().Directory)
		for _, id := range cl.peers {
			report, _ := cl.nodes[id].in().raft.node().Report(lastGroup)
			for _, lag := range report.Lags {
				assert.NotEqual(t, learner.ID, lag.Replica, "lag of a replica that Raft does not have: %+v", lag)
			}
		}

		blocked.Store(false)
		cl.waitFor(func() bool { return group().Stable() })
	})
}
