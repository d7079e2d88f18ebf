package relay

import (
	"context"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// admin handles an admin request. It describes the cluster to any peer. Only members, which have a
// nonzero node ID, and clients with an admin certificate may change the catalog, raise tokens or
// revoke locks.
func (c *serverConn) admin(ctx context.Context, r wire.Request) (err error) {
	var result protocol.AdminResult
	peer := c.stream.Peer()
	change := r.Admin.Change
	switch {
	case r.Admin.Revoke != nil:
		result, err = c.revoke(ctx, *r.Admin.Revoke)
	case r.Admin.Detached != nil:
		result, err = c.changeDetached(ctx, *r.Admin.Detached)
	case r.Admin.Raise != nil:
		result, err = c.raise(ctx, *r.Admin.Raise)
	case change == catalog.Change{} && (r.Admin.ReadUsage != nil || r.Admin.ReadConnections):
		result, err = c.readUsage(ctx, *r.Admin)
	case change == catalog.Change{}:
		result, err = c.s.describe(ctx, r.Admin.Stale)
	case peer.Node != 0 || peer.Admin:
		change.By = peer.String()
		if peer.Node != 0 {
			change.By = c.process.String() // a certificate does not name a member
		}
		result, err = c.s.replicas.Admin(ctx, protocol.AdminRequest{Change: change})
	default:
		result.Refused = &catalog.Error{Reason: catalog.ErrPermissionDenied, Detail: peer.String() + " cannot change the membership: use an admin certificate"}
		if c.s.logLimit.Allow() {
			c.s.logger.Warn("membership change denied", "op", change.Op, "by", peer.String())
		}
	}
	if err == nil {
		c.respond(outgoing{Response: wire.Response{ID: r.ID, Admin: &result}, size: statusBytes})
	}
	return err
}

// revoke commits r if the peer may revoke locks. It replaces r.By with the peer's authenticated
// name, so that the peer cannot attribute the revocation to another process.
func (c *serverConn) revoke(ctx context.Context, r statemachine.Revoke) (protocol.AdminResult, error) {
	r.By = c.process.String()
	if c.isOperator() {
		return c.s.replicas.Admin(ctx, protocol.AdminRequest{Revoke: &r})
	}
	if c.s.logLimit.Allow() {
		c.s.logger.Warn("revocation denied", "token", r.Token, "by", r.By)
	}
	return protocol.AdminResult{Refused: &catalog.Error{Reason: catalog.ErrPermissionDenied, Detail: r.By + " cannot revoke locks: use an admin certificate"}}, nil
}

// changeDetached commits r if the peer's policy allows a minimum hold of that length on the key.
// The request counts toward the policy's rate of reads, so it waits where an acquire would be
// denied.
func (c *serverConn) changeDetached(ctx context.Context, r protocol.DetachedChange) (protocol.AdminResult, error) {
	if err := c.limitRead(ctx); err != nil {
		return protocol.AdminResult{}, err
	}
	equivalent := statemachine.Acquire{Claims: []statemachine.Claim{{Key: r.Key}}, Options: statemachine.Options{MinHold: r.Duration}}
	if denial, denied := c.policy.Load().CheckAcquire(equivalent); denied {
		detail := policy.Explain(c.process.Client, denial, equivalent.Claims)
		return protocol.AdminResult{Refused: &catalog.Error{Reason: catalog.ErrPermissionDenied, Detail: detail}}, nil
	}
	r.Owner = c.owner
	return c.proposer(protocol.GroupOf(r.Key, c.s.cluster.Groups)).commitDetached(ctx, r)
}

// raise is like revoke for a raise of a token counter.
func (c *serverConn) raise(ctx context.Context, r protocol.TokenRaise) (protocol.AdminResult, error) {
	r.By = c.process.String()
	if c.isOperator() {
		return c.s.replicas.Admin(ctx, protocol.AdminRequest{Raise: &r})
	}
	if c.s.logLimit.Allow() {
		c.s.logger.Warn("raise of tokens denied", "by", r.By)
	}
	return protocol.AdminResult{Refused: &catalog.Error{Reason: catalog.ErrPermissionDenied, Detail: r.By + " cannot raise tokens: use an admin certificate"}}, nil
}

// isOperator reports whether the peer has a member or admin certificate. No policy applies
// to such a peer.
func (c *serverConn) isOperator() bool {
	return c.process.Node != 0 || c.process.Admin
}

// describeInterval is the shortest time between two descriptions with the same value of
// AdminRequest.Stale.
const describeInterval = 50 * time.Millisecond

// describer lets concurrent requests to describe the cluster share one description. Each
// description contacts every member, so clients could otherwise multiply their load by the size of
// the cluster.
type describer struct {
	mu      sync.Mutex
	next    *description // has not started, so it is recent enough for a new request
	started time.Time    // of the previous description
}

type description struct {
	done   chan struct{}
	result protocol.AdminResult
	err    error
}

// describe returns a description that started after the call. Of the callers that share a
// description, the first does the work, and ignores ctx because the others depend on it.
func (s *Server) describe(ctx context.Context, stale bool) (protocol.AdminResult, error) {
	b := s.describers[stale]
	b.mu.Lock()
	first := b.next == nil
	if first {
		b.next = &description{done: make(chan struct{})}
	}
	d := b.next
	delay := describeInterval - time.Since(b.started)
	b.mu.Unlock()

	if first {
		wait.Sleep(s.ctx, delay)
		b.mu.Lock()
		b.next = nil
		b.started = time.Now()
		b.mu.Unlock()
		bounded, cancel := context.WithTimeout(s.ctx, s.adminTimeout())
		defer cancel()
		d.result, d.err = s.replicas.Admin(bounded, protocol.AdminRequest{Stale: stale})
		close(d.done)
	}
	select {
	case <-d.done:
		return d.result, d.err
	case <-ctx.Done():
		return protocol.AdminResult{}, ctx.Err()
	}
}
