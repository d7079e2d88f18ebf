package admin

import (
	"context"
	"maps"
	"slices"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Usage describes what the clients of one tenant, or one member, use in the whole cluster.
type Usage struct {
	// Name is the name in the clients' certificates. It is empty for a member, which has a Node
	// instead. Admins are listed apart from ordinary clients with the same name.
	Name  string
	Admin bool
	Node  coordinator.NodeID

	// A process has a session in each group that it uses. Sessions counts those with leases or
	// waiters. IdleSessions counts the others, including those of processes that have crashed.
	Sessions     int
	IdleSessions int

	Leases  int
	Waiters int
	// Delays counts the detached locks, and the ended leases whose minimum hold or lock-delay still
	// keeps a key locked.
	Delays int
	// Bytes is what counts toward member.ClientLimits.MaxBytes. For a member, that is only its
	// delays.
	Bytes int64

	// SessionShare and ByteShare are the used parts of the quotas of Sessions and Bytes, from 0
	// to 1. Each group has its own quotas, and these are the highest values of any group. Near 1,
	// requests fail with [coordinator.ErrLimitExceeded]. SessionShare is 0 for a member.
	SessionShare float64
	ByteShare    float64

	// Connections and Watches count what clients have open on the members that responded. They are
	// 0 for a member.
	Connections int
	Watches     int
}

// Clients returns the usage of each tenant that has a session, a delay or a connection, sorted by
// name. The members that have leases, waiters or delays follow. Only members and clients with an
// admin certificate may call it; others get [coordinator.ErrPermissionDenied].
//
// It needs a quorum in every group, and otherwise returns [coordinator.ErrUnavailable] after the
// same time as [coordinator.Coordinator.Inspect]. It also asks every member for its connections,
// and leaves out one that has not responded within 3 election timeouts, or half of the time until
// ctx's deadline.
//
// The read is not atomic: groups and members are read at different times. The cost depends on
// the number of tenants and connections, and not on that of leases.
func Clients(ctx context.Context, c *coordinator.Coordinator) ([]Usage, error) {
	usage, err := bridge.AdminOf(c).ReadUsage(ctx, "Clients")
	if err != nil {
		return nil, err
	}
	return sumUsage(usage), nil
}

// sumUsage adds up each tenant's usage in all groups and on all members.
func sumUsage(parts protocol.Usage) []Usage {
	sums := map[statemachine.Process]*Usage{}
	sumOf := func(p statemachine.Process) *Usage {
		if sums[p] == nil {
			sums[p] = &Usage{Name: p.Client, Admin: p.Admin, Node: coordinator.NodeID(p.Node)}
		}
		return sums[p]
	}
	for _, part := range parts.Groups {
		sum := sumOf(part.Tenant)
		sum.Sessions += part.Sessions
		sum.IdleSessions += part.IdleSessions
		sum.Leases += part.Leases
		sum.Waiters += part.Waiters
		sum.Delays += part.Delays
		sum.Bytes += int64(part.Bytes)
		sum.ByteShare = max(sum.ByteShare, share(part.Bytes, part.Quota.Bytes))
		if part.Tenant.IsClient() {
			sum.SessionShare = max(sum.SessionShare, share(uint64(part.Sessions), part.Quota.Sessions))
		}
	}
	for _, part := range parts.Connections {
		sum := sumOf(part.Tenant)
		sum.Connections += part.Connections
		sum.Watches += part.Watches
	}
	var list []Usage
	for _, p := range slices.SortedFunc(maps.Keys(sums), statemachine.CompareTenants) {
		if sum := sums[p]; p.IsClient() || sum.Sessions+sum.Delays > 0 {
			list = append(list, *sum)
		}
	}
	return list
}

// share returns the used part of a quota. A quota shrinks as other tenants use more, so it can be
// below the use, or zero.
func share(used, quota uint64) float64 {
	if used >= quota {
		return 1
	}
	return float64(used) / float64(quota)
}
