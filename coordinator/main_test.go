package coordinator_test

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
)

func TestMain(m *testing.M) { harness.Main(m) }

// role is the kind of process under test.
type role string

const (
	member role = "member"
	client role = "client"
)

// forEachRole runs test on a member and on a client, in parallel with other tests.
func forEachRole(t *testing.T, test func(*testing.T, role)) {
	t.Parallel()
	for _, r := range []role{member, client} {
		t.Run(string(r), func(t *testing.T) {
			t.Parallel()
			test(t, r)
		})
	}
}

// setup starts a cluster and returns it with the process under test. That is either
// member 1, or a client that takes over member 1's limits and observers. Tests use
// members 2 and up as peers.
func (r role) setup(t testing.TB, members int, opts ...locktest.Option) (*harness.Cluster, *harness.Node) {
	t.Helper()
	if r == member {
		c := harness.New(t, members, opts...)
		return c, c.Node(1)
	}
	var first coordinator.Config
	c := harness.New(t, members, append(opts, locktest.WithConfig(func(node int, cfg *coordinator.Config) {
		if node == 1 {
			first = *cfg
			cfg.Limits, cfg.Observers = coordinator.Limits{}, nil
		}
	}))...)
	n := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Limits, cfg.Observers = first.Limits, first.Observers })
	require.NoError(t, n.Coordinator().WaitReady(harness.Context(t)))
	return c, n
}

// processOf returns the identity that other processes should see for n.
func processOf(n *harness.Node) coordinator.Process {
	if n.IsClient() {
		return coordinator.Process{Client: "anonymous", Instance: strconv.Itoa(n.ID())}
	}
	return coordinator.Process{Node: coordinator.NodeID(n.ID())}
}

// waitPreferredMember waits until a member uses its own replica for the key's group,
// or a client uses the leader.
func waitPreferredMember(t testing.TB, c *harness.Cluster, n *harness.Node, key string) {
	t.Helper()
	c.WaitFor(t, func() bool {
		via := int(n.GroupStatus(key).Via)
		return via == n.ID() || n.IsClient() && via == c.Leader(key)
	})
}
