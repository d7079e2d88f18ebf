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
	// RepairReplace rebuilds a member that runs with an empty data directory.
	RepairReplace RepairAction = "replace"
	// RepairRebind reverses an unfinished replacement, because the member has returned with its
	// previous data directory. Replicas that had already been given up are rebuilt there.
	RepairRebind RepairAction = "rebind"
	// RepairEvacuate moves the replicas of a member that has been out of service for 5 minutes.
	RepairEvacuate RepairAction = "evacuate"
	// RepairExchange replaces a member that is unreachable, has failed or does not catch up with a spare.
	RepairExchange RepairAction = "exchange"
	// RepairHandover replaces a member that is stopping or was removed with a spare. It is routine.
	RepairHandover RepairAction = "handover"
	// RepairReinstate keeps a member that has returned after its evacuation or during its exchange.
	RepairReinstate RepairAction = "reinstate"
)
