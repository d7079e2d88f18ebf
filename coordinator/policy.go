package coordinator

import (
	"context"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// applyPolicy fits a default TTL to this process's policy, and fails if that does not allow r. The
// keys of r must have been assigned to groups.
//
// The members enforce the policy whatever this function does, but they see only the requests that
// reach them. The part of an AcquireAll that comes after one that waits does not,
// so the call could hold and queue for keys for a long time, only to be denied.
func (c *Coordinator) applyPolicy(ctx context.Context, r *request) error {
	if err := r.view.router.Denied(); err != nil {
		return err
	}
	known := r.view.router.Policy()
	if known == nil {
		return nil
	}
	g, err := c.fitToPolicy(r, known)
	if err == nil {
		return nil
	}
	// An administrator may just have granted the right, and the new policy may be on its way here.
	var result protocol.Result
	err = r.view.read(ctx, func(ctx context.Context) (err error) {
		result, err = g.route.QueryStale(ctx, protocol.Query{Policy: &protocol.PolicyQuery{}})
		return err
	})
	if err != nil {
		return err
	}
	_, err = c.fitToPolicy(r, result.Policy)
	return err
}

// fitToPolicy is like applyPolicy for a given policy. It also returns the group of the denied part.
func (c *Coordinator) fitToPolicy(r *request, p *policy.Policy) (*group, error) {
	if p != nil && p.MaxTTL != 0 && c.usesDefaultTTL && !r.hasTTL {
		r.ttl = min(c.cfg.TTL, p.MaxTTL)
	}
	for _, part := range r.groups {
		a := statemachine.Acquire{Claims: part.claims, TTL: r.ttl, Options: statemachine.Options{MinHold: r.minHold, LockDelay: r.lockDelay}}
		if denial, denied := p.CheckAcquire(a); denied {
			return part.group, c.deniedError(denial, part.claims)
		}
	}
	return nil, nil
}

func (c *Coordinator) deniedError(d statemachine.Denial, claims []statemachine.Claim) error {
	return &catalog.Error{Reason: catalog.ErrPermissionDenied, Detail: policy.Explain(c.process.Client, d, claims)}
}

// policyError returns the error for a rejection that the policy or a member's MaxTTL has caused, or
// nil for any other.
func (cl *call) policyError(reason statemachine.CommandRejectReason, d statemachine.Denial) error {
	c := cl.group.c
	switch reason {
	case statemachine.RejectedDenied:
		if d.Right == statemachine.RightRate { // not ErrPermissionDenied, which callers take as final
			return fmt.Errorf("%w: %s", ErrLimitExceeded, policy.Explain(c.process.Client, d, cl.claims))
		}
		if d.Right == statemachine.RightMemberTTL {
			return fmt.Errorf("%w: TTL and lock-delay together must be at most %v (Config.MaxTTL of the member that got the request)", ErrInvalid, time.Duration(d.Limit))
		}
		return c.deniedError(d, cl.claims)
	case statemachine.RejectedQueueFull:
		if p := cl.group.view.router.Policy(); p.LimitsQueue(uint64(c.cfg.Limits.MaxWaiters)) {
			d = statemachine.Denial{Right: statemachine.RightQueue, Limit: int64(p.MaxWaiters)}
			return fmt.Errorf("%w: %s", ErrLimitExceeded, policy.Explain(c.process.Client, d, cl.claims))
		}
	}
	return nil
}
