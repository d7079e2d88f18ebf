package coordinator

import (
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/session"
	"github.com/palisade-go/palisade/statemachine"
)

// For the tests from outside.
const (
	MaxHeapGrowth = uint64(maxHeapGrowth)
	Beside        = beside
)

// HeapInUse returns the bytes of reachable objects.
func HeapInUse() uint64 { return heapInUse() }

// Leftovers returns how many requests the groups have, as this node knows it, of
// processes that were followed by another start of their node.
func (c *Coordinator) Leftovers() (n int) {
	for _, g := range c.groups {
		// A replica that can't be looked at, because the node is closed, has none.
		_ = g.view(func(m *statemachine.Machine) {
			for _, p := range m.Sessions() {
				n += m.Orphans(p.Node)
			}
		})
	}
	return n
}

// Marks returns how many callers wait until the key's group has a batch that is sent
// after their call.
func (c *Coordinator) Marks(key string) int {
	g, marks := c.groupOf(key), make(chan int, 1)
	g.mail.put(func(*session.Session, clock.Instant) { marks <- len(g.marks) })
	return <-marks
}
