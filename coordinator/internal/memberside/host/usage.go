package host

import (
	"context"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// readUsage returns a page of a group's usage. The quotas in it follow from this member's limits.
func (a *administrator) readUsage(ctx context.Context, r protocol.UsageRange) (result protocol.AdminResult, err error) {
	limits := a.cfg.ClientLimits.PerGroup(len(a.id.State().Catalog.Groups))
	err = a.raft.node().Read(ctx, r.Group, func(m *statemachine.Machine) {
		result.Usage = m.Usage(r.After, protocol.MaxPageUsage, limits)
	})
	return result, err
}

// readConnections returns the connections of this member's clients.
func (a *administrator) readConnections() (result protocol.AdminResult) {
	if server := a.server.Load(); server != nil {
		result.Connections = server.Connections()
	}
	return result
}
