package integration

import (
	"context"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/tlstest"
)

// namedCluster is a cluster with TLS and the default timeouts, whose processes find each other
// through a name server that the test controls.
type namedCluster struct {
	t       *testing.T
	dir     string
	ca      *tlstest.CA
	network *memnet.Network
	groups  int // may be changed before start
	peers   map[coordinator.NodeID]string
	members map[coordinator.NodeID]*coordinator.Coordinator
	kills   map[coordinator.NodeID]func() error
	clients int

	mu         sync.Mutex
	addresses  map[coordinator.NodeID]string // where each member listens, and what its name resolves to
	lookupTime time.Duration
	lookupErr  error
}

func memberName(id coordinator.NodeID) string    { return fmt.Sprintf("node-%d.test:7400", id) }
func memberAddress(id coordinator.NodeID) string { return fmt.Sprintf("10.0.0.%d:7400", id) }
func clientAddress(n int) string                 { return fmt.Sprintf("10.1.0.%d:1", n) }

func newNamedCluster(t *testing.T, size coordinator.NodeID) *namedCluster {
	c := &namedCluster{
		t:         t,
		dir:       t.TempDir(),
		ca:        tlstest.NewCA(t),
		network:   memnet.New(1),
		groups:    1,
		peers:     map[coordinator.NodeID]string{},
		members:   map[coordinator.NodeID]*coordinator.Coordinator{},
		kills:     map[coordinator.NodeID]func() error{},
		addresses: map[coordinator.NodeID]string{},
	}
	for id := coordinator.NodeID(1); id <= size; id++ {
		c.peers[id] = memberName(id)
		c.addresses[id] = memberAddress(id)
	}
	c.network.SetLookup(c.lookup)
	return c
}

func (c *namedCluster) lookup(ctx context.Context, _, host string) ([]string, error) {
	var id coordinator.NodeID
	if _, err := fmt.Sscanf(host, "node-%d.test", &id); err != nil {
		return nil, err
	}
	c.mu.Lock()
	address, delay, err := c.addresses[id], c.lookupTime, c.lookupErr
	c.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, err
	}
	ip, _, err := net.SplitHostPort(address)
	return []string{ip}, err
}

func (c *namedCluster) setLookupTime(d time.Duration) { c.setLookup(d, nil) }

// setLookup makes later lookups take d, and then fail with err unless that is nil.
func (c *namedCluster) setLookup(d time.Duration, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lookupTime = d
	c.lookupErr = err
}

// move changes the address of a member that is not running.
func (c *namedCluster) move(id coordinator.NodeID, address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.addresses[id] = address
}

func (c *namedCluster) separateMembers(roundTrip time.Duration) {
	for _, from := range c.addresses {
		for _, to := range c.addresses {
			c.network.Delay(from, to, roundTrip/2, roundTrip/2)
		}
	}
}

// open starts a member, which is killed when the test ends.
func (c *namedCluster) open(id coordinator.NodeID) *coordinator.Coordinator {
	c.t.Helper()
	env := hooks.Env{
		Network:                c.network.Host(c.addresses[id]),
		DisableLeaderBalancing: true,
		OnOpen:                 func(controls hooks.Controls) { c.kills[id] = controls.Kill },
	}
	m, err := member.Open(hooks.With(context.Background(), env), member.Config{
		Dir:      filepath.Join(c.dir, fmt.Sprint(id)),
		Cluster:  "named",
		NodeID:   id,
		Peers:    c.peers,
		Groups:   c.groups,
		Replicas: 3,
		TLS:      c.ca.Issue(c.t, c.t.TempDir(), tlstest.CertSpec{Cluster: "named", Node: uint64(id)}),
	})
	require.NoError(c.t, err)
	c.members[id] = m
	c.t.Cleanup(func() { c.kill(id) })
	return m
}

func (c *namedCluster) kill(id coordinator.NodeID) { require.NoError(c.t, c.kills[id]()) }

// start opens all members and waits until they are ready.
func (c *namedCluster) start() {
	c.t.Helper()
	for id := range c.peers {
		c.open(id)
	}
	for _, m := range c.members {
		require.NoError(c.t, m.WaitReady(harness.Context(c.t)))
	}
}

// leader returns the leader of group 1, according to node 1.
func (c *namedCluster) leader() coordinator.NodeID { return c.members[1].Status().Groups[0].Leader }

// connect starts a client at the given distance from every member. The default seeds are the
// members' names.
func (c *namedCluster) connect(roundTrip time.Duration, seeds ...string) *coordinator.Coordinator {
	c.t.Helper()
	c.clients++
	self := clientAddress(c.clients)
	for _, address := range c.addresses {
		c.network.Delay(self, address, roundTrip/2, roundTrip/2)
		c.network.Delay(address, self, roundTrip/2, roundTrip/2)
	}
	if seeds == nil {
		seeds = slices.Collect(maps.Values(c.peers))
	}
	var kill func() error
	env := hooks.Env{Network: c.network.Host(self), OnOpen: func(controls hooks.Controls) { kill = controls.Kill }}
	client, err := coordinator.Connect(hooks.With(context.Background(), env), coordinator.ClientConfig{
		Cluster: "named",
		Seeds:   seeds,
		TLS:     c.ca.Issue(c.t, c.t.TempDir(), tlstest.CertSpec{Cluster: "named", Client: "app"}),
	})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, kill()) })
	return client
}

// requireUsesOwnReplica asserts that a member's replica takes part in group 1.
func (c *namedCluster) requireUsesOwnReplica(id coordinator.NodeID) {
	c.t.Helper()
	key := fmt.Sprint("key-of-", id)
	harness.Release(c.t, mustTryAcquire(c.t, c.members[id], key))
	require.Equal(c.t, id, c.members[id].Status().Groups[0].Via)
}

func mustTryAcquire(t *testing.T, c *coordinator.Coordinator, key string) *coordinator.Lease {
	t.Helper()
	lease, err := c.TryAcquire(harness.Context(t), key)
	require.NoError(t, err)
	return lease
}

func TestDNS_SlowLookupsDelayStartOnce(t *testing.T) {
	for _, lookupTime := range []time.Duration{5 * time.Second, 10 * time.Second, 20 * time.Second} {
		runInBubble(t, lookupTime.String(), func(t *testing.T) {
			c := newNamedCluster(t, 3)
			c.setLookupTime(lookupTime)
			start := time.Now()
			for id := range c.peers {
				c.open(id)
			}
			harness.Parallel(len(c.members), func(i int) {
				_, err := c.members[coordinator.NodeID(i+1)].TryAcquire(harness.Context(t), fmt.Sprint("key-", i))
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
	for name, failure := range dnsFailures {
		runInBubble(t, name, func(t *testing.T) {
			c := newNamedCluster(t, 3)
			c.start()
			leader := c.leader()
			client := c.connect(0, memberName(leader))
			lease := mustTryAcquire(t, client, "held")
			c.setLookup(failure.after, failure.err)

			for _, to := range c.addresses {
				for _, from := range append(slices.Collect(maps.Values(c.addresses)), clientAddress(1)) {
					c.network.Partition(from, to) // resets the connections
				}
			}
			c.network.HealAll()
			harness.Release(t, mustTryAcquire(t, client, "key"))

			// The client has never dialed the other members.
			c.kill(leader)
			mustTryAcquire(t, client, "key")
			time.Sleep(coordinator.DefaultTTL)
			harness.RequireHeld(t, lease)
		})
	}
}

// The new process has never resolved a name, but the other members can dial it.
func TestDNS_MemberRestartsDuringFailure(t *testing.T) {
	for name, failure := range dnsFailures {
		runInBubble(t, name, func(t *testing.T) {
			c := newNamedCluster(t, 3)
			c.start()
			c.setLookup(failure.after, failure.err)
			c.kill(3)
			c.open(3)
			time.Sleep(failure.after + defaultResponseTimeout)
			c.kill(2) // the quorum now needs node 3
			require.NoError(t, c.members[3].WaitReady(harness.Context(t)))
			c.requireUsesOwnReplica(3)
		})
	}
}

func TestDNS_MembersMove(t *testing.T) {
	const lookupTime = 5 * time.Second
	for name, move := range map[string]func(*namedCluster){
		"old_address_is_silent": func(c *namedCluster) {
			c.move(2, "10.0.1.2:7400")
			c.move(3, "10.0.1.3:7400")
			c.network.Isolate(memberAddress(2))
			c.network.Isolate(memberAddress(3))
		},
		"old_address_is_another_member": func(c *namedCluster) {
			c.move(2, memberAddress(3))
			c.move(3, memberAddress(2))
		},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := newNamedCluster(t, 3)
			c.start()
			client := c.connect(0, memberName(2))
			harness.Release(t, mustTryAcquire(t, client, "key"))
			c.setLookupTime(lookupTime)
			c.kill(2)
			c.kill(3)
			move(c)
			c.open(2)
			c.open(3)
			time.Sleep(3 * lookupTime)
			for id := range c.members {
				c.requireUsesOwnReplica(id)
			}
			c.kill(1)
			require.NoError(t, client.WaitReady(harness.Context(t)))
			mustTryAcquire(t, client, "key")
		})
	}
}

func TestDNS_CloseDoesNotWaitForLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.setLookupTime(time.Hour)
		for _, process := range []*coordinator.Coordinator{c.open(1), c.connect(0)} {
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
