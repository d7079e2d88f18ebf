package coordinator

import (
	"fmt"

	"github.com/palisade-go/palisade/statemachine"
)

// quotaError describes a quota that a request would exceed. It says who has used the capacity,
// because the refused process is often not the one at fault.
func quotaError(q *statemachine.QuotaExceeded) error {
	if q == nil { // see statemachine.CommandRejected.Quota
		return fmt.Errorf("%w: it uses %d distinct TTLs in this group: round computed TTLs", errNodeFull, statemachine.MaxClientTTLs)
	}
	setting := "ClientLimits.MaxBytes"
	unit := "bytes"
	remedy := "release leases, use shorter minimum holds"
	others := "clients"
	tenant := q.Tenant.String()
	largest := q.Largest.String()
	switch {
	case q.Resource == statemachine.ResourceSessions:
		setting = "ClientLimits.MaxSessions"
		unit = "sessions"
		remedy = "lock from fewer processes at a time"
	case !q.Tenant.IsClient():
		unit = "bytes of minimum holds and lock-delays"
		remedy = "use shorter minimum holds"
		others = "members"
		tenant = "this member" // a quota has only the ID
		largest = "another member"
	}
	use := fmt.Sprintf("%v uses %d of its quota of %d %s in this group", tenant, q.Used, q.Quota, unit)

	// A quota is half of what the others have left. Below a quarter of the limit, they use more
	// than half of it.
	othersUseMost := max(q.Used, q.Quota) <= (q.Limit-1)/4
	var cause string
	switch {
	case q.Largest != statemachine.Process{}:
		cause = fmt.Sprintf("%v uses %d of the group's %d %s", largest, q.LargestUsed, q.Limit, unit)
	case q.LargestUsed > 0: // the member has hidden the name
		cause = fmt.Sprintf("another client uses %d of the group's %d %s", q.LargestUsed, q.Limit, unit)
	case othersUseMost:
		cause = fmt.Sprintf("other %s use most of the group's %d %s", others, q.Limit, unit)
	default:
		return fmt.Errorf("%w: %s: %s, or raise the members' %s", ErrLimitExceeded, use, remedy, setting)
	}
	return fmt.Errorf("%w: %s, which leaves a quota of %d for %v: ask an administrator to check `palisadectl client list`, or to raise the members' %s",
		ErrLimitExceeded, cause, q.Quota, tenant, setting)
}
