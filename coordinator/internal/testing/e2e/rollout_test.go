//go:build unix

package e2e

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// Each member restarts with an empty disk as soon as the one before it is ready. Nobody
// runs a command. A client works throughout, and holds a lease in every group.
func TestRollout_EphemeralDisks(t *testing.T) {
	integration(t)
	for name, election := range map[string]time.Duration{"short timeout": 400 * time.Millisecond, "defaults": member.DefaultElectionTimeout} {
		t.Run(name, func(t *testing.T) {
			if election == member.DefaultElectionTimeout {
				testutil.Nightly(t)
			}
			c := newCluster(t)
			c.config.ElectionTimeout = election
			c.config.TTL = coordinator.DefaultTTL
			c.config.FixedTTL = true
			c.config.Workers = 2
			client := c.addClient()
			c.start(c.all()...)
			c.startWorkers(c.all()...)
			c.running[client].call("HoldInEveryGroup", nil, nil)

			var last token.Token
			for _, id := range c.ids {
				start := time.Now()
				c.running[id].call("Drain", nil, nil)
				c.stop("Shutdown", id)
				require.NoError(t, os.RemoveAll(c.dataDir(id)))
				c.start(id)
				testutil.Poll(t, "the readiness probe", func() bool { return c.running[id].try("Started", nil, nil) == nil })
				c.logf("node %d was ready after %v", id, time.Since(start).Round(time.Millisecond))

				next := c.token(id, "Cycle", "rollout")
				require.Greater(t, next, last)
				last = next
				c.running[id].call("StartWorkers", c.workload(), nil)
			}
			c.waitForWrites(c.all()...)
			c.running[client].call("CheckLeases", nil, nil)
			require.Zero(t, c.sample(client).Counters[lostToTimeout])
			c.finish()
		})
	}
}

// Started is the readiness probe.
func (n *Node) Started(Empty, *Empty) error { return n.coord.Started() }

// Cycle acquires and releases a key, and returns the token.
func (n *Node) Cycle(key string, tok *token.Token) error {
	ctx, cancel := waitContext()
	defer cancel()
	lease, err := n.coord.Acquire(ctx, key)
	if err != nil {
		return err
	}
	*tok = lease.Token()
	return lease.Release(ctx)
}
