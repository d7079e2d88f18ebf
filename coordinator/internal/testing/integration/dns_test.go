package integration

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
)

// namedCluster is a cluster with TLS and the default timeouts, whose processes find each other
// through a name server that the test controls.
type namedCluster struct {
	*harness.Cluster
	t         *testing.T
	ca        *tlstest.CA
	roundTrip time.Duration // between the next client and the members
}

func memberName(id int) string    { return fmt.Sprintf("node-%d:7400", id) }
func memberAddress(id int) string { return fmt.Sprintf("10.0.0.%d:7400", id) }

// newNamedCluster returns a cluster whose members are stopped. By default it has one group.
func newNamedCluster(t *testing.T, size int, opts ...locktest.Option) *namedCluster {
	c := &namedCluster{t: t, ca: tlstest.NewCA(t)}
	useNames := harness.Option(func(o *testcluster.Options) { o.Address = memberAddress })
	configure := locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Seeds = c.names()
		cfg.TLS = c.ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: cfg.Cluster, Member: true})
	})
	placeClient := harness.Prepare(func(node int, p *testcluster.Process) {
		if node > size {
			c.separate(p.Address, c.roundTrip)
		}
	})
	defaults := []locktest.Option{harness.Stopped, harness.DefaultTimeouts, harness.Layout(1, 3), useNames, configure, placeClient}
	c.Cluster = harness.New(t, size, append(defaults, opts...)...)
	c.setLookup(0, nil)
	return c
}

// names returns the members' host names, with their ports.
func (c *namedCluster) names() (names []string) {
	for _, n := range c.Nodes() {
		names = append(names, memberName(n.ID()))
	}
	return names
}

// setLookup makes later lookups take d, and then fail with err unless that is nil.
func (c *namedCluster) setLookup(d time.Duration, err error) {
	c.Network.SetLookup(func(ctx context.Context, _, host string) ([]string, error) {
		if !wait.Sleep(ctx, d) {
			return nil, ctx.Err()
		}
		if err != nil {
			return nil, err
		}
		return []string{strings.Replace(host, "node-", "10.0.0.", 1)}, nil
	})
}

// separate puts an address at the given distance from every member.
func (c *namedCluster) separate(address string, roundTrip time.Duration) {
	for _, n := range c.Nodes() {
		c.Network.Delay(address, memberAddress(n.ID()), roundTrip/2, roundTrip/2)
		c.Network.Delay(memberAddress(n.ID()), address, roundTrip/2, roundTrip/2)
	}
}

// start starts the members at the given distance from each other, and waits until they are ready.
func (c *namedCluster) start(roundTrip time.Duration) {
	c.t.Helper()
	for _, n := range c.Nodes() {
		c.separate(memberAddress(n.ID()), roundTrip)
		n.Start()
	}
	require.NoError(c.t, c.WaitAvailable(harness.Context(c.t)))
}

// connect starts a client at the given distance from every member. The default seeds are the
// members' names.
func (c *namedCluster) connect(roundTrip time.Duration, seeds ...string) *coordinator.Coordinator {
	c.t.Helper()
	if seeds == nil {
		seeds = c.names()
	}
	c.roundTrip = roundTrip
	return c.AddClient(func(cfg *coordinator.ClientConfig) {
		cfg.Seeds = seeds
		cfg.TTL = coordinator.DefaultTTL
		cfg.TLS = c.ca.Issue(c.t, c.t.TempDir(), tlstest.CertSpec{Cluster: cfg.Cluster, Client: "app"})
	}).Coordinator()
}

func mustTryAcquire(t *testing.T, c *coordinator.Coordinator, key string) *coordinator.Lease {
	t.Helper()
	lease, err := c.TryAcquire(harness.Context(t), key)
	require.NoError(t, err)
	return lease
}

func TestDNS_SlowLookupsDelayStartOnce(t *testing.T) {
	testutil.Integration(t)
	for _, lookupTime := range []time.Duration{5 * time.Second, 10 * time.Second, 20 * time.Second} {
		runInBubble(t, lookupTime.String(), func(t *testing.T) {
			c := newNamedCluster(t, 3)
			c.setLookup(lookupTime, nil)
			start := time.Now()
			for _, n := range c.Nodes() {
				n.Start()
			}
			harness.Parallel(len(c.Nodes()), func(i int) {
				_, err := c.Node(i+1).Coordinator().TryAcquire(harness.Context(t), fmt.Sprint("key-", i))
				assert.NoError(t, err)
			})
			t.Logf("the members took %v", time.Since(start))
			require.Less(t, time.Since(start), lookupTime+defaultResponseTimeout)

			start = time.Now()
			mustTryAcquire(t, c.connect(0), "key")
			t.Logf("the client took %v", time.Since(start))
			require.Less(t, time.Since(start), lookupTime+time.Second)
		})
	}
}

// dnsFailures are the ways in which all lookups can fail.
var dnsFailures = map[string]struct {
	after time.Duration
	err   error
}{
	"nxdomain": {0, &net.DNSError{Err: "no such host", IsNotFound: true}},
	"timeout":  {10 * time.Second, &net.DNSError{Err: "i/o timeout", IsTimeout: true}},
}

func TestDNS_RunningClusterSurvivesFailure(t *testing.T) {
	testutil.Integration(t)
	for name, failure := range dnsFailures {
		runInBubble(t, name, func(t *testing.T) {
			c := newNamedCluster(t, 3)
			c.start(0)
			leader := c.Leader("key")
			client := c.connect(0, memberName(leader))
			lease := mustTryAcquire(t, client, "held")
			c.setLookup(failure.after, failure.err)

			for _, to := range c.Nodes() {
				for _, from := range append(c.Cluster.Cluster.Nodes(), c.Clients()...) {
					c.Partition(from.ID(), to.ID()) // resets the connections
				}
			}
			c.Network.Network.HealAll() // leaves the name server as it is
			harness.Release(t, mustTryAcquire(t, client, "key"))

			// The client has never dialed the other members.
			c.Node(leader).Kill()
			mustTryAcquire(t, client, "key")
			time.Sleep(coordinator.DefaultTTL)
			harness.RequireHeld(t, lease)
		})
	}
}

// The new process has never resolved a name, but the other members can dial it.
func TestDNS_MemberRestartsDuringFailure(t *testing.T) {
	testutil.Integration(t)
	for name, failure := range dnsFailures {
		runInBubble(t, name, func(t *testing.T) {
			c := newNamedCluster(t, 3)
			c.start(0)
			c.setLookup(failure.after, failure.err)
			c.Node(3).Kill()
			c.Node(3).Start()
			time.Sleep(failure.after + defaultResponseTimeout)
			c.Node(2).Kill() // the quorum now needs node 3
			require.NoError(t, c.Node(3).Coordinator().WaitAvailable(harness.Context(t)))
			harness.Release(t, mustTryAcquire(t, c.Node(3).Coordinator(), "key"))
			require.Equal(t, 1, servedBy(c.Node(3), c.Node(3)))
		})
	}
}

// A StatefulSet is updated. Each pod returns with its volume and a new IP address. Its old address
// does not answer, and the names resolve to that one for another 30 seconds.
func TestDNS_RolloutWithStaleCache(t *testing.T) {
	testutil.Integration(t)
	const cacheTime = 30 * time.Second
	for name, tt := range map[string]struct {
		seeds    []string
		downtime time.Duration
	}{
		"names of the pods":      {[]string{memberName(1), memberName(2), memberName(3)}, time.Second},
		"service":                {[]string{serviceSeed}, time.Second},
		"service, quick restart": {[]string{serviceSeed}, 0},
	} {
		runInBubble(t, name, func(t *testing.T) {
			addresses := map[int]string{1: memberAddress(1), 2: memberAddress(2), 3: memberAddress(3)}
			useAddresses := harness.Option(func(o *testcluster.Options) { o.Address = func(id int) string { return addresses[id] } })
			configure := locktest.WithConfig(func(_ int, cfg *member.Config) {
				cfg.Seeds = tt.seeds
				cfg.Advertise = ""
			})
			c := newNamedCluster(t, 3, useAddresses, configure)
			c.Network.SetLookup(func(_ context.Context, _, host string) ([]string, error) {
				if host == serviceHost {
					return []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}, nil
				}
				return []string{strings.Replace(host, "node-", "10.0.0.", 1)}, nil
			})
			c.start(0)

			requireUndisturbed(t, c.connect(0, tt.seeds...), func() {
				start := time.Now()
				for id := 3; id >= 1; id-- {
					c.Node(id).Close()
					c.Network.Isolate(addresses[id])
					time.Sleep(tt.downtime)
					addresses[id] = fmt.Sprintf("10.0.1.%d:7400", id)
					pod := c.Node(id).Start()
					for pod.Ready() != nil {
						require.Less(t, time.Since(start), cacheTime, "node %d waits for DNS", id)
						time.Sleep(time.Second) // the shortest period of a probe
					}
				}
			})
		})
	}
}

func TestDNS_CloseDoesNotWaitForLookup(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.setLookup(time.Hour, nil)
		for _, process := range []*coordinator.Coordinator{c.Node(1).Start(), c.connect(0)} {
			result := harness.Go(func() error {
				_, err := process.TryAcquire(context.Background(), "key")
				return err
			})
			time.Sleep(time.Second)
			start := time.Now()
			require.NoError(t, process.Close())
			require.ErrorIs(t, harness.Receive(t, result), coordinator.ErrClosed)
			require.Zero(t, time.Since(start))
		}
	})
}
