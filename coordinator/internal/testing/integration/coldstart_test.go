package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// farRoundTrip is the round trip between distant regions.
const farRoundTrip = 280 * time.Millisecond

var defaultResponseTimeout = protocol.ResponseTimeout(protocol.DefaultElectionTimeout)

func TestColdStart_DistantClients(t *testing.T) {
	testutil.Integration(t)
	for _, between := range []time.Duration{0, farRoundTrip} {
		runInBubble(t, fmt.Sprint("members_", between, "_apart"), func(t *testing.T) {
			c := newNamedCluster(t, 3)
			c.start(between)
			clients := make([]*coordinator.Coordinator, 12)
			for i := range clients {
				clients[i] = c.connect(farRoundTrip)
			}
			start := time.Now()
			harness.Parallel(len(clients), func(i int) {
				_, err := clients[i].TryAcquire(harness.Context(t), fmt.Sprint("key-", i))
				assert.NoError(t, err)
			})
			t.Logf("the last call took %v", time.Since(start))
		})
	}
}

// TCP, TLS, the hello, opening the session and the request take one round trip each.
func TestColdStart_FirstGrantTakesFiveRoundTrips(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.start(0)
		start := time.Now()
		client := c.connect(farRoundTrip, memberName(1))
		_, err := client.TryAcquire(harness.Context(t), "key")
		require.NoError(t, err)
		require.Equal(t, 5, int(time.Since(start)/farRoundTrip))
	})
}

// The connection alone takes longer than the response timeout.
func TestColdStart_EveryCallWaitsForFirstConnection(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.start(0)
		c.setLookup(2*defaultResponseTimeout, nil)
		calls := boundedCalls(harness.Context(t))
		clients := make([]*coordinator.Coordinator, len(calls))
		for i := range clients {
			clients[i] = c.connect(farRoundTrip)
		}
		harness.Parallel(len(calls), func(i int) { assert.NoError(t, calls[i](clients[i])) })
	})
}

// boundedCalls returns the calls that are subject to the response timeout.
func boundedCalls(ctx context.Context) []func(*coordinator.Coordinator) error {
	return []func(*coordinator.Coordinator) error{
		func(c *coordinator.Coordinator) error {
			_, err := c.TryAcquire(ctx, "a")
			return err
		},
		func(c *coordinator.Coordinator) error {
			_, err := c.TryAcquire(ctx, "b", coordinator.WithRequestID("id"))
			return err
		},
		func(c *coordinator.Coordinator) error {
			_, err := c.Inspect(ctx, "a")
			return err
		},
		func(c *coordinator.Coordinator) error {
			_, err := c.LookupRequest(ctx, "a", "id")
			return err
		},
		func(c *coordinator.Coordinator) error {
			for _, err := range c.List(ctx, "") {
				return err
			}
			return nil
		},
		func(c *coordinator.Coordinator) error {
			err := c.Revoke(ctx, "c", 1, "test")
			if errors.Is(err, coordinator.ErrNotFound) {
				return nil
			}
			return err
		},
		func(c *coordinator.Coordinator) error {
			cluster, err := admin.Describe(ctx, c)
			if cluster.Stale {
				return errors.New("the description is stale")
			}
			return err
		},
	}
}

func TestColdStart_CallsWithoutDeadlineFailIfClusterIsDown(t *testing.T) {
	testutil.Integration(t)
	const handshakeTimeout = 5 * time.Second // of package netstream
	for name, dialTime := range map[string]time.Duration{"refused": 0, "silent": handshakeTimeout} {
		runInBubble(t, name, func(t *testing.T) {
			c := newNamedCluster(t, 3)
			if dialTime > 0 {
				c.Network.Isolate(memberAddress(1))
			}
			client := c.connect(0, memberName(1))
			calls := boundedCalls(context.Background())
			// Only the first attempt to connect extends the timeout.
			for _, want := range []time.Duration{dialTime + defaultResponseTimeout, defaultResponseTimeout} {
				start := time.Now()
				harness.Parallel(len(calls), func(i int) {
					err := calls[i](client)
					assert.ErrorIs(t, err, coordinator.ErrUnavailable)
					assert.ErrorContains(t, err, memberAddress(1))
					assert.NotErrorIs(t, err, context.Canceled)
					assert.InDelta(t, want, time.Since(start), float64(defaultResponseTimeout/10), "call %d", i)
				})
			}
		})
	}
}

// The first member has no replica of the group, and the others' names take long to resolve.
func TestColdStart_FirstUseOfGroupWaitsForConnection(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newNamedCluster(t, 6, harness.Layout(4, 3))
		c.start(0)
		cluster, err := admin.Describe(harness.Context(t), c.Node(1).Coordinator())
		require.NoError(t, err)
		i := slices.IndexFunc(cluster.Groups, func(g admin.Group) bool { return !slices.Contains(g.Voters, 1) })
		c.setLookup(2*defaultResponseTimeout, nil)
		client := c.connect(farRoundTrip, memberAddress(1))
		_, err = client.TryAcquire(harness.Context(t), c.KeyIn(i+1, "key"))
		require.NoError(t, err)
	})
}

func TestColdStart_DistantClientSwitchesToUndialedMember(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 400 * time.Millisecond
		c := newNamedCluster(t, 3)
		c.start(0)
		leader := c.Leader("key")
		client := c.connect(roundTrip, memberName(leader))
		require.NoError(t, client.WaitAvailable(harness.Context(t)))
		harness.Release(t, mustTryAcquire(t, client, "key"))
		clientID := c.Clients()[0].ID()
		for id := 1; id <= 3; id++ {
			if id != leader {
				require.Zero(t, c.Traffic(clientID, id).Dials, "dials to node %d", id)
			}
		}
		c.BlackHole(leader, clientID)
		mustTryAcquire(t, client, "key")
	})
}

func TestColdStart_DistantClientMovesToLeader(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.start(farRoundTrip)
		leader := c.Leader("key")
		client := c.connect(farRoundTrip, memberName(leader%3+1))
		for range 50 {
			harness.Release(t, mustTryAcquire(t, client, "key"))
		}
		require.EqualValues(t, leader, client.Status().Groups[0].Via)
	})
}

func TestColdStart_DistantMemberRestarts(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.start(farRoundTrip)
		follower := c.Leader("key")%3 + 1
		c.Node(follower).Kill()
		start := time.Now()
		mustTryAcquire(t, c.Node(follower).Start(), "key")
		t.Logf("the call took %v", time.Since(start))
		time.Sleep(10 * time.Second)
		require.EqualValues(t, follower, c.Node(follower).Coordinator().Status().Groups[0].Via)
	})
}

// The caller allows less than the response timeout, which must not prevent the stale description.
func TestCluster_StaleWithinShortDeadline(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.start(0)
		c.Node(2).Kill()
		c.Node(3).Kill()
		ctx, cancel := context.WithTimeout(t.Context(), defaultResponseTimeout/3)
		defer cancel()
		cluster, err := admin.Describe(ctx, c.connect(0, memberName(1)))
		require.NoError(t, err)
		require.True(t, cluster.Stale)
	})
}

// A peer that is blocked on its disk sends the transport's empty frames, but no report.
func TestColdStart_MemberCallFailsIfPeersNeverReport(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := harness.New(t, 3, harness.Stopped)
		for _, id := range []int{2, 3} {
			peer := protocoltest.NewEndpoint(t, m.Network.Network, m.Node(id).Address(), transport.Identity{Cluster: "locktest", Node: uint64(id)})
			_, err := peer.Listen(t.Context(), m.Node(id).Address())
			require.NoError(t, err)
			peer.Serve(func(request *netstream.Request) {
				stream, err := request.Accept(nil)
				for err == nil {
					_, err = stream.Receive(netstream.MaxFrameBytes, nil)
				}
			})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		_, err := m.Node(1).Start().TryAcquire(ctx, "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.NoError(t, ctx.Err())
	})
}
