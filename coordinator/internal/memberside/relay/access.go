package relay

import (
	"errors"
	"fmt"
	"reflect"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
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

var (
	errDenied     = errors.New("the policy file denies the tenant")
	errNoPolicies = errors.New("this member serves no clients until it can load its policy file")
)

// updateAccessLocked sets the policy of c from s.access, or returns why c must not be served. The
// caller must hold s.mu.
func (s *Server) updateAccessLocked(c *serverConn) error {
	p := s.access.For(c.process.Client)
	switch {
	case c.isOperator():
		return nil
	case s.access.Unknown:
		return errNoPolicies
	case p != nil && p.Deny:
		return fmt.Errorf("%w %q", errDenied, c.process.Client)
	}
	c.policy.Store(p)
	return nil
}
