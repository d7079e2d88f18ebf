package pebbleutil

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// compactions lets compactions begin when pebble's Open has returned. One that it has
// begun would go on over what Open closes when it fails after that, and end the
// process with some fault of the program.
//
// One compaction at a time is what pebble's default allows as well. Its scheduler
// keeps a ticker at 10 Hz for limits that change, and leaks it when Open fails; the
// one used here has none, and grants the next when the last is done.
type compactions struct {
	*pebble.ConcurrencyLimitScheduler
	begun atomic.Bool
}

// newCompactions returns the scheduler of one database, until that is closed.
func newCompactions() *compactions {
	return &compactions{ConcurrencyLimitScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// TrySchedule implements pebble.CompactionScheduler.
func (c *compactions) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if !c.begun.Load() {
		return false, nil
	}
	return c.ConcurrencyLimitScheduler.TrySchedule()
}

// begin gives a turn to what was refused one. The end of a turn gives the next.
func (c *compactions) begin() {
	c.begun.Store(true)
	if ok, turn := c.TrySchedule(); ok {
		turn.Done()
	}
}
