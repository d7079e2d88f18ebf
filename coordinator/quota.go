package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"

	"github.com/palisade-go/palisade/statemachine"
)

// quotaError describes a quota that a request would exceed. It says who has used the capacity,
// because the refused process is often not the one at fault.
func quotaError(q *statemachine.QuotaExceeded) error {
	if q == nil {
		return fmt.Errorf("%w: client uses %d distinct TTLs in this group: round computed TTLs", ErrQueueFull, statemachine.MaxClientTTLs)
	}
	setting := "ClientLimits.MaxBytes"
	unit := "bytes"
	remedy := "release leases, use shorter minimum holds"
	others := "clients"
	switch {
	case q.Resource == statemachine.ResourceSessions:
		setting = "ClientLimits.MaxSessions"
		unit = "sessions"
		remedy = "lock from fewer processes at a time"
	case !q.Principal.IsClient():
		unit = "bytes of minimum holds and lock-delays"
		remedy = "use shorter minimum holds"
		others = "members"
	}
	use := fmt.Sprintf("%v uses %d of its quota of %d %s in this group", q.Principal, q.Used, q.Quota, unit)

	// A quota is half of what the others have left. Below a quarter of the limit, they use more
	// than half of it.
	othersUseMost := max(q.Used, q.Quota) <= (q.Limit-1)/4
	var cause string
	switch {
	case q.Largest != statemachine.Process{}:
		cause = fmt.Sprintf("%v uses %d of the group's %d %s", q.Largest, q.LargestUsed, q.Limit, unit)
	case q.LargestUsed > 0: // the member has hidden the name
		cause = fmt.Sprintf("another client uses %d of the group's %d %s", q.LargestUsed, q.Limit, unit)
	case othersUseMost:
		cause = fmt.Sprintf("other %s use most of the group's %d %s", others, q.Limit, unit)
	default:
		return fmt.Errorf("%w: %s: %s, or raise the members' %s", ErrQueueFull, use, remedy, setting)
	}
	return fmt.Errorf("%w: %s, which leaves a quota of %d for %v: ask an administrator to check `palisadectl client list`, or to raise the members' %s",
		ErrQueueFull, cause, q.Quota, q.Principal, setting)
}

func init() {
	bridge.ReadUsage = func(ctx context.Context, c any, op string) (protocol.Usage, error) {
		return c.(*Coordinator).readUsage(ctx, op)
	}
}

// readUsage implements bridge.ReadUsage.
func (c *Coordinator) readUsage(ctx context.Context, op string) (usage protocol.Usage, err error) {
	if err := checkContext(ctx, op); err != nil {
		return usage, err
	}
	err = c.inView(func(v *clusterView) (err error) {
		usage, err = v.readUsage(ctx)
		return err
	})
	if err != nil {
		return protocol.Usage{}, &Error{op, "", OutcomeNotApplied, err}
	}
	return usage, nil
}

func (v *clusterView) readUsage(ctx context.Context) (usage protocol.Usage, err error) {
	if err := v.waitConnected(ctx); err != nil {
		return usage, err
	}
	byGroup := make([][]statemachine.Usage, len(v.groups))
	running, groupCtx := errgroup.WithContext(ctx)
	for i, g := range v.groups {
		running.Go(func() (err error) {
			byGroup[i], err = g.readUsage(groupCtx)
			return err
		})
	}
	if err := running.Wait(); err != nil {
		return usage, err
	}
	usage.Groups = slices.Concat(byGroup...)

	// A member that is down must not make the call fail, so it gets only a part of the caller's time.
	timeout := protocol.ResponseTimeout(v.c.electionTimeout())
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	err = v.read(ctx, func(ctx context.Context) error {
		bounded, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		usage.Connections = v.router.ClientConnections(bounded)
		return ctx.Err()
	})
	return usage, err
}

// readUsage reads all pages of the group's usage.
func (g *group) readUsage(ctx context.Context) (usage []statemachine.Usage, err error) {
	page := protocol.UsageRange{Group: g.id}
	for {
		var result protocol.AdminResult
		err := g.read(ctx, func(ctx context.Context) (err error) {
			result, err = g.view.router.Admin(ctx, protocol.AdminRequest{ReadUsage: &page})
			return err
		})
		if err != nil {
			return nil, err
		}
		if result.Refused != nil {
			return nil, result.Refused
		}
		usage = append(usage, result.Usage...)
		if len(result.Usage) < protocol.MaxPageUsage {
			return usage, nil
		}
		page.After = usage[len(usage)-1].Principal
	}
}
