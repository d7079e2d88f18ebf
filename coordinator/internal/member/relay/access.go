package relay

import (
	"context"
	"fmt"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// SetAccess replaces the rules for clients. They apply to all requests that arrive after it has
// returned. It does not block.
func (s *Server) SetAccess(rules policy.Rules) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.access = rules
	for c := range s.conns {
		s.updateAccessLocked(c)
	}
}

// updateAccessLocked applies s.access to c. It must be called whenever the rules or the removed
// nodes change.
func (s *Server) updateAccessLocked(c *serverConn) {
	var p *policy.Policy
	if name, ok := s.clientName(c.process); ok {
		p = s.access.For(name)
	}
	c.policy.Store(p)
	if err := s.checkEvictedLocked(c); err != nil {
		c.close(err) // the client dials again, and is then told why
	}
}

// clientName returns the name whose rules apply to p. It returns false for members and admins,
// which are subject to none.
func (s *Server) clientName(p statemachine.Process) (string, bool) {
	if s.wasRemoved(p.Node) {
		return removedName(p.Node), true
	}
	return p.Client, p.IsClient() && !p.Admin
}

// removedName returns the name under which a former member is a client.
func removedName(node statemachine.NodeID) string { return fmt.Sprint("removed-node-", node) }

// readAccess returns the rules. A client gets only the policy that applies to it, because the others
// would tell it the names and prefixes of other services.
func (c *serverConn) readAccess(ctx context.Context) (protocol.AdminResult, error) {
	result, err := c.s.replicas.Admin(ctx, protocol.AdminRequest{ReadAccess: true})
	if name, isClient := c.s.clientName(c.process); isClient {
		own := result.Access.For(name)
		result.Access = policy.Rules{}
		if own != nil {
			result.Access.Policies = []policy.Policy{*own}
		}
	}
	return result, err
}
