package relay

import (
	"context"
	"reflect"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// SetAccess replaces the rules for clients. They apply to all requests that arrive after it has
// returned. It does not block.
func (s *Server) SetAccess(rules policy.Rules) {
	s.mu.Lock()
	s.access = rules
	s.mu.Unlock()
	s.applyAccess()
}

// applyAccess applies s.access to all connections. It must be called whenever the rules or the removed
// nodes change.
func (s *Server) applyAccess() {
	var changed []*serverConn
	s.mu.Lock()
	for c := range s.conns {
		before := c.policy.Load()
		if err := s.updateAccessLocked(c); err != nil {
			c.close(err) // the client dials again, and is then told why
		}
		if !reflect.DeepEqual(before, c.policy.Load()) {
			changed = append(changed, c)
		}
	}
	s.mu.Unlock()
	for _, c := range changed {
		c.policyChanged()
	}
}

// updateAccessLocked sets the policy of c from s.access, and returns a *protocol.EvictedError if its
// tenant is evicted. The caller must hold s.mu.
func (s *Server) updateAccessLocked(c *serverConn) error {
	var p *policy.Policy
	if name, ok := s.clientName(c.process); ok {
		p = s.access.For(name)
	}
	c.policy.Store(p)
	return s.checkEvictedLocked(c)
}

// clientName returns the name whose rules apply to p. It returns false for members and admins,
// which are subject to none.
func (s *Server) clientName(p statemachine.Process) (string, bool) {
	if s.wasRemoved(p.Node) {
		return policy.RemovedName(p.Node), true
	}
	return p.Client, p.IsClient() && !p.Admin
}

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
