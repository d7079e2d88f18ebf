package bridge

import "sync/atomic"

// Partitions is what package partition tells package metrics about all sets of one process. The
// zero value is ready to use.
type Partitions struct {
	Owned    atomic.Int64  // partitions whose leases the process holds
	Moves    atomic.Uint64 // partitions that it has taken, not counting restarts of their work
	Failures atomic.Uint64 // calls of work that failed, returned early or lost their leases
}
