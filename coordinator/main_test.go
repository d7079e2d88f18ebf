package coordinator_test

import (
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

func TestMain(m *testing.M) { harness.Main(m) }

// role is the kind of process under test.
type role string

const (
	memberRole role = "member"
	clientRole role = "client"
)

// inBubble runs test in virtual time, in parallel with other tests.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// forEachRole runs test on a member and on a client, each as with inBubble.
func forEachRole(t *testing.T, test func(*testing.T, role)) {
	t.Parallel()
	for _, r := range []role{memberRole, clientRole} {
		t.Run(string(r), func(t *testing.T) {
			inBubble(t, func(t *testing.T) { test(t, r) })
		})
	}
}

// step runs a named part of a test. It stands in for t.Run, which a bubble does not allow.
func step(t *testing.T, name string, run func()) {
	t.Helper()
	t.Log("step:", name)
	run()
}

// oneGroup is for tests whose keys may all be in one group. Each other group would only
// cost CPU time, to start its replicas and to tick them while virtual time passes.
var oneGroup = harness.Layout(1, 0)

// setup starts a cluster and returns it with the process under test. That is either
// member 1, or a client that takes over member 1's limits and observers. Tests use
// members 2 and up as peers.
func (r role) setup(t testing.TB, members int, opts ...locktest.Option) (*harness.Cluster, *harness.Node) {
	t.Helper()
	if r == memberRole {
		c := harness.New(t, members, opts...)
		return c, c.Node(1)
	}
	var first member.Config
	c := harness.New(t, members, append(opts, locktest.WithConfig(func(node int, cfg *member.Config) {
		if node == 1 {
			first = *cfg
			cfg.Limits, cfg.Observers = coordinator.Limits{}, nil
		}
	}))...)
	n := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Limits, cfg.Observers = first.Limits, first.Observers })
	require.NoError(t, n.Coordinator().WaitAvailable(harness.Context(t)))
	return c, n
}

// processOf returns the identity that other processes should see for n.
func processOf(n *harness.Node) coordinator.Process {
	if n.IsClient() {
		return coordinator.Process{Client: "anonymous", Instance: strconv.Itoa(n.ID())}
	}
	return coordinator.Process{Node: coordinator.NodeID(n.ID()), Instance: fmt.Sprint("node-", n.ID())}
}

// waitPreferredMember waits until a member uses its own replica for the key's group,
// or a client uses the leader.
func waitPreferredMember(t testing.TB, c *harness.Cluster, n *harness.Node, key string) {
	t.Helper()
	if n.IsClient() {
		n.UseLeader(t, key)
		return
	}
	c.WaitFor(t, func() bool { return int(n.GroupStatus(key).Via) == n.ID() })
}

// isolateFor cuts n off from all other nodes for d.
func isolateFor(c *harness.Cluster, n *harness.Node, d time.Duration) {
	c.Isolate(n.ID())
	time.Sleep(d)
	c.Heal()
}

// pauseUntil freezes n's clock until done is closed. The process stops renewing its
// leases but still considers them valid, so only the leader can end them.
func pauseUntil(t *testing.T, n *harness.Node, done <-chan struct{}) {
	t.Helper()
	n.Clock().Freeze()
	harness.Receive(t, done)
	n.Clock().Thaw()
}
