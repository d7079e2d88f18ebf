package coordinator

import (
	"context"
	"fmt"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// revokedByEviction is the error of the leases and waiters that a client had when it was evicted.
// It matches both ErrPermissionDenied and ErrRevoked.
type revokedByEviction struct{ *protocol.EvictedError }

func (e revokedByEviction) Unwrap() []error {
	return []error{e.EvictedError, &RevokedError{By: "an administrator", Reason: "the client was evicted"}}
}

func init() {
	bridge.WaitEvictions = func(ctx context.Context, c any, op string) error {
		return c.(*Coordinator).waitEvictions(ctx, op)
	}
	bridge.EvictableName = func(c any) string {
		if p := c.(*Coordinator).process; !p.Admin {
			return p.Client
		}
		return ""
	}
}

// waitEvictions implements bridge.WaitEvictions.
func (c *Coordinator) waitEvictions(ctx context.Context, op string) error {
	var waitingFor *group
	err := c.read(ctx, func(ctx context.Context, v *clusterView) error {
		result, err := v.router.Admin(ctx, protocol.AdminRequest{ReadAccess: true})
		if err != nil {
			return err
		}
		for _, waitingFor = range v.groups {
			if err := waitingFor.waitEvictions(ctx, result.Access.Evictions.Version); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		return nil
	}
	if waitingFor != nil {
		err = fmt.Errorf("group %d: %w", waitingFor.id, err)
	}
	return &Error{op, "", OutcomeApplied, fmt.Errorf("the change is stored, and each group applies it once it has a quorum: %w", err)}
}

// waitEvictions waits until the group has applied the evictions of the given version.
func (g *group) waitEvictions(ctx context.Context, version uint64) error {
	for version > 0 {
		result, err := g.route.Query(ctx, protocol.Query{Linearizable: true, Evictions: version})
		if err != nil || result.Found {
			return err
		}
		if !wait.Sleep(ctx, g.c.pollInterval()) {
			return ctx.Err()
		}
	}
	return nil
}
