//go:build unix

package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/topology"
	"github.com/palisade-go/palisade/statemachine"
)

// These tests use real sockets, and log the durations that they measure. Package integration checks
// the time limits, in virtual time.

// newDefaultCluster returns a cluster with one group and the default timeouts.
func newDefaultCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.config.Groups = 1
	c.config.ElectionTimeout = member.DefaultElectionTimeout
	c.config.TTL = coordinator.DefaultTTL
	return c
}

// leadAll moves the leadership of all groups to a member.
func (c *cluster) leadAll(leader nodeID) {
	c.t.Helper()
	waitFor(c.t, fmt.Sprintf("node %d to lead all groups", leader), func() bool {
		for _, id := range c.except(leader) {
			c.running[id].call("TransferLeadership", leader, nil)
		}
		return c.sample(leader).GroupsLed == c.config.Groups
	})
}

// abandonProxied calls proxy.abandon for the connections to and from a node.
func (c *cluster) abandonProxied(id nodeID) {
	for l, p := range c.proxies {
		if l.from == id || l.to == id {
			p.abandon()
		}
	}
}

// problem returns what the cluster's description says is wrong with a member.
func (c *cluster) problem(id nodeID) string {
	var info topology.Cluster
	c.admin.call("Cluster", nil, &info)
	i := slices.IndexFunc(info.Members, func(m topology.Member) bool { return m.ID == id })
	return info.Members[i].Problem
}

// A proxy keeps a follower's connections open but forwards nothing. The follower must be reported,
// and must catch up on new connections, so that the cluster survives the loss of another member.
func TestNetwork_StalledProxy(t *testing.T) {
	integration(t)
	c := newDefaultCluster(t)
	c.addProxies()
	c.start(c.ids...)
	c.waitReady(c.ids...)
	c.startAdmin()
	c.leadAll(1)
	leases := newCanaries(c, 2)
	c.startWorkers(1)

	c.abandonProxied(3)
	start := time.Now()
	c.running[2].call("RenewSessions", nil, nil)
	missed := c.sample(2).Applied
	var problem string
	waitFor(t, "node 3 to catch up", func() bool {
		if problem == "" {
			problem = c.problem(3)
		}
		return c.sample(3).Applied >= missed
	})
	t.Logf("node 3 caught up after %v; meanwhile: %s", time.Since(start), problem)
	require.NotEmpty(t, problem)

	c.kill(1)
	leases.requireRenewable(2)
}

// Fill holds leases whose metadata has at least the given size.
func (n *Node) Fill(bytes int, _ *Empty) error {
	const workers = 64
	ctx, cancel := waitContext()
	defer cancel()
	metadata := strings.Repeat("m", statemachine.MaxMetadataBytes)
	leases := make([]*coordinator.Lease, bytes/len(metadata))
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := w; i < len(leases) && errs[w] == nil; i += workers {
				leases[i], errs[w] = n.coord.Acquire(ctx, fmt.Sprint("fill-", i), coordinator.WithTTL(longTTL), coordinator.WithMetadata(metadata))
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	for _, lease := range leases {
		n.leases[lease.Key()] = lease
	}
	return nil
}

// A follower needs a snapshot of 30 MiB over 8 Mbit/s, while writes continue.
func TestNetwork_SnapshotOverSlowLink(t *testing.T) {
	integration(t)
	const snapshotBytes = 30 << 20
	const bytesPerSecond = 1_000_000
	c := newDefaultCluster(t)
	c.config.SnapshotEntries = 200
	c.config.Workers = 1
	c.addProxies()
	c.start(c.ids...)
	c.waitReady(c.ids...)
	c.leadAll(1)
	c.stop("Close", 3)
	c.running[2].call("Fill", snapshotBytes, nil)
	c.startWorkers(1)
	created := c.sample(1).Counters["snapshots created"]
	waitFor(t, "the log to be compacted", func() bool { return c.sample(1).Counters["snapshots created"] > created+1 })

	var slow []*proxy
	for _, from := range c.except(3) {
		p := c.proxies[link{from, 3}]
		p.set(mode{bytesPerSecond: bytesPerSecond}, mode{bytesPerSecond: bytesPerSecond})
		p.forwarded.Store(0)
		slow = append(slow, p)
	}
	before := c.sample(1)
	start := time.Now()
	c.start(3)
	waitFor(t, "the snapshot", func() bool { return c.sample(3).Counters[snapshotsInstalled] > 0 })
	installed := time.Since(start)
	target := c.sample(1)
	waitFor(t, "node 3 to catch up", func() bool { return c.sample(3).Applied >= target.Applied })

	sent := slow[0].forwarded.Load() + slow[1].forwarded.Load()
	t.Logf("installed after %v, caught up with %d more entries after %v; %d MiB sent; the leader's heap grew from %d to %d MiB",
		installed, target.Applied-before.Applied, time.Since(start), sent>>20, before.HeapBytes>>20, c.sample(1).HeapBytes>>20)
	require.Greater(t, target.Applied, before.Applied+c.config.SnapshotEntries, "too few writes during the transfer")
	require.EqualValues(t, 1, c.sample(3).Counters[snapshotsInstalled])
	require.Less(t, sent, int64(2*snapshotBytes))
}
