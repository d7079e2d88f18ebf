package relay

import (
	"context"
	"reflect"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// SetAccess replaces the rules for clients. They apply to all requests that arrive after it has
// returned. It does not block.
func (s *Server) SetAccess(rules policy.Rules) {
	var changed []*serverConn
	s.mu.Lock()
	s.access = rules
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
	if !c.isOperator() {
		p = s.access.For(c.process.Client)
	}
	c.policy.Store(p)
	return s.checkEvictedLocked(c)
}

// readAccess returns the rules. A client gets only the policy that applies to it, because the others
// would tell it the names and prefixes of other services.
func (c *serverConn) readAccess(ctx context.Context) (protocol.AdminResult, error) {
	result, err := c.s.replicas.Admin(ctx, protocol.AdminRequest{ReadAccess: true})
	if !c.isOperator() {
		own := result.Access.For(c.process.Client)
		result.Access = policy.Rules{}
		if own != nil {
			result.Access.Policies = []policy.Policy{*own}
		}
	}
	return result, err
}
