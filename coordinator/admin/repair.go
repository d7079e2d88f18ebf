package admin

import (
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

// AutoRepair describes the repairs that the cluster has made by itself; see
// [SetAutoRepair]. The cluster stores this history, so all members report the same.
type AutoRepair struct {
	Disabled bool
	Recent   []Repair // the latest 16, newest first
	// Totals counts the repairs since the bootstrap or the last recovery. It lists every action.
	Totals map[RepairAction]uint64
}

// Repair is a change that the cluster made to a member without a request.
type Repair struct {
	Time   time.Time // when it began, by the clock of the member that decided it
	Action RepairAction
	Node   coordinator.NodeID
	Reason string // the wording may change
}

// RepairAction is a kind of automatic repair.
type RepairAction string

// The actions.
const (
	// RepairReplace rebuilds a member in a new store, because its previous one was corrupt or
	// rolled back.
	RepairReplace RepairAction = "replace"
	// RepairExchange replaces a member that is unreachable, has failed or does not catch up with a
	// spare.
	RepairExchange RepairAction = "exchange"
	// RepairHandover replaces a member that is stopping, was removed or shares its zone with
	// another. It is routine.
	RepairHandover RepairAction = "handover"
	// RepairReinstate keeps a member that has returned during its exchange.
	RepairReinstate RepairAction = "reinstate"
)
