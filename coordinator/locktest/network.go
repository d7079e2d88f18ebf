package locktest

import (
	"time"

	"github.com/palisade-go/palisade/transport"
)

// Partition breaks the connections from one node to another and refuses new ones.
// Frames in flight are lost. The opposite direction is unaffected.
func (c *Cluster) Partition(from, to int) {
	c.t.Helper()
	c.memory("Partition").Partition(c.address(from), c.address(to))
}

// BlackHole silently drops all frames from one node to another. The two cannot
// establish new connections, but existing ones still work in the opposite
// direction.
func (c *Cluster) BlackHole(from, to int) {
	c.t.Helper()
	c.memory("BlackHole").BlackHole(c.address(from), c.address(to))
}

// Delay delays each frame by a random duration between shortest and longest.
// Frames on the same connection stay in order.
func (c *Cluster) Delay(from, to int, shortest, longest time.Duration) {
	c.t.Helper()
	c.memory("Delay").Delay(c.address(from), c.address(to), shortest, longest)
}

// Drop silently drops each frame with the given probability, from 0 to 1.
func (c *Cluster) Drop(from, to int, probability float64) {
	c.t.Helper()
	c.memory("Drop").Drop(c.address(from), c.address(to), probability)
}

// Duplicate delivers each frame twice with the given probability, from 0 to 1.
func (c *Cluster) Duplicate(from, to int, probability float64) {
	c.t.Helper()
	c.memory("Duplicate").Duplicate(c.address(from), c.address(to), probability)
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

// Traffic returns the network counters for one direction since New.
func (c *Cluster) Traffic(from, to int) transport.Stats {
	c.t.Helper()
	return c.memory("Traffic").Stats(c.address(from), c.address(to))
}

// memory returns the in-memory network. With TCP it fails the test.
func (c *Cluster) memory(method string) *transport.Memory {
	c.t.Helper()
	if c.network == nil {
		c.t.Fatalf("locktest: %s requires the in-memory network", method)
	}
	return c.network
}

// address returns a node's listen address.
func (c *Cluster) address(node int) string {
	c.t.Helper()
	return c.Node(node).Address()
}
