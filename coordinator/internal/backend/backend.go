// Package backend defines the boundary between the lease-holding side of a
// coordinator and the Raft groups that serve it.
package backend

import (
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Sink receives one group's state changes. Its methods must not block.
type Sink interface {
	Applied(index statemachine.Index, events []statemachine.Event, began time.Time)
	Installed(statemachine.SessionState)
	Leader(LeaderInfo)
}

// LeaderInfo is the last known leader of a group. It may be stale.
type LeaderInfo struct {
	Leader statemachine.NodeID // 0 if unknown
	Term   uint64
}
