package relay

import (
	"context"
	"maps"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// Connections returns the connections and watches of each client tenant, in no particular order.
func (s *Server) Connections() []protocol.Connections {
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	counts := map[statemachine.Process]protocol.Connections{}
	for _, c := range conns {
		if !c.process.IsClient() {
			continue
		}
		tenant := c.process.Tenant()
		count := counts[tenant]
		count.Tenant = tenant
		count.Connections++
		c.mu.Lock()
		count.Watches += c.watches
		c.mu.Unlock()
		counts[tenant] = count
	}
	return slices.Collect(maps.Values(counts))
}

// readUsage answers a request for usage or connections. Only members and admins may make one,
// because the result has the names of all services.
func (c *serverConn) readUsage(ctx context.Context, r protocol.AdminRequest) (protocol.AdminResult, error) {
	if !c.isOperator() {
		detail := c.process.String() + " cannot list the clients: use an admin certificate"
		return protocol.AdminResult{Refused: &catalog.Error{Reason: catalog.ErrPermissionDenied, Detail: detail}}, nil
	}
	return c.s.replicas.Admin(ctx, protocol.AdminRequest{ReadUsage: r.ReadUsage, ReadConnections: r.ReadConnections})
}

// hideLargest removes the names of other tenants from the rejections in events. It is for a client
// that has a policy, which may not learn of services whose keys it cannot read.
func hideLargest(events []wire.Event) {
	// All subscribers and the member itself share a QuotaExceeded, so it must not be modified.
	hide := func(q *statemachine.QuotaExceeded) *statemachine.QuotaExceeded {
		if q == nil {
			return nil
		}
		hidden := *q
		hidden.Largest = statemachine.Process{}
		return &hidden
	}
	for _, e := range events {
		switch {
		case e.CommandRejected != nil:
			e.CommandRejected.Quota = hide(e.CommandRejected.Quota)
		case e.SessionRejected != nil:
			e.SessionRejected.Quota = hide(e.SessionRejected.Quota)
		}
	}
}
