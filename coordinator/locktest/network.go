package locktest

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
)

// Partition resets the connections that one node has dialed to another and refuses new ones, as a
// firewall does. Data in flight is lost. The connections that the other node dials still work.
func (c *Cluster) Partition(from, to int) {
	c.t.Helper()
	c.memory("Partition").Partition(c.address(from), c.address(to))
}

// BlackHole silently holds back all data from one node to another until Heal. The two cannot
// establish new connections. Existing ones still work in the opposite
// direction, until they time out after 6 to 8 seconds.
func (c *Cluster) BlackHole(from, to int) {
	c.t.Helper()
	c.memory("BlackHole").BlackHole(c.address(from), c.address(to))
}

// Delay delays the data from one node to another by a random duration between shortest and
// longest. Data on the same connection stays in order.
func (c *Cluster) Delay(from, to int, shortest, longest time.Duration) {
	c.t.Helper()
	c.memory("Delay").Delay(c.address(from), c.address(to), shortest, longest)
}

// Limit limits the bandwidth from one node to another, in bytes per second. The connections share
// it equally. Zero removes the limit.
func (c *Cluster) Limit(from, to, bytesPerSecond int) {
	c.t.Helper()
	c.memory("Limit").Limit(c.address(from), c.address(to), bytesPerSecond)
}

// Drop loses each message from one node to another with the given probability, from 0 to 1. That
// breaks its connection.
func (c *Cluster) Drop(from, to int, probability float64) {
	c.t.Helper()
	c.memory("Drop").Drop(c.address(from), c.address(to), probability)
}

// Isolate applies BlackHole in both directions between a node and all others.
func (c *Cluster) Isolate(node int) {
	c.t.Helper()
	c.memory("Isolate").Isolate(c.address(node))
}

// Heal removes all network faults. The nodes reconnect automatically.
func (c *Cluster) Heal() {
	c.t.Helper()
	c.memory("Heal").HealAll()
}

// Traffic counts the messages in one direction, including the empty frame that each connection
// carries every 2 seconds.
type Traffic struct {
	Sent    uint64 // messages
	Bytes   uint64 // in those messages
	Dropped uint64 // messages held back by BlackHole or Isolate, or lost to Drop
	Delayed uint64 // messages affected by Delay
	Dials   uint64 // connections established
	Resets  uint64 // connections broken by Partition or Drop
}

// Traffic returns the network counters for one direction since New.
func (c *Cluster) Traffic(from, to int) Traffic {
	c.t.Helper()
	return Traffic(c.memory("Traffic").Stats(c.address(from), c.address(to)))
}

// memory returns the in-memory network. With TCP it fails the test.
func (c *Cluster) memory(method string) *testcluster.Network {
	c.t.Helper()
	if c.opts.TCP {
		c.t.Fatalf("locktest: %s requires the in-memory network", method)
	}
	return c.network
}

// address returns a node's listen address.
func (c *Cluster) address(node int) string {
	c.t.Helper()
	return c.Node(node).Address()
}
