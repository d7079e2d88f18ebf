package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// This file implements the calls of package access, which reaches it through package bridge.

func init() {
	bridge.ChangeCatalog = func(ctx context.Context, c any, op string, ch catalog.Change) error {
		return c.(*Coordinator).changeCatalog(ctx, op, ch)
	}
	bridge.ReadAccess = func(ctx context.Context, c any, op string) (policy.Rules, error) {
		return c.(*Coordinator).readAccess(ctx, op)
	}
	bridge.ReadUsage = func(ctx context.Context, c any, op string) (protocol.Usage, error) {
		return c.(*Coordinator).readUsage(ctx, op)
	}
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

// readAccess implements bridge.ReadAccess.
func (c *Coordinator) readAccess(ctx context.Context, op string) (policy.Rules, error) {
	if err := checkContext(ctx, op); err != nil {
		return policy.Rules{}, err
	}
	var result protocol.AdminResult
	err := c.inView(func(v *clusterView) error {
		if err := v.waitConnected(ctx); err != nil {
			return err
		}
		return v.groups[catalog.StorageGroup-1].read(ctx, func(ctx context.Context) (err error) {
			result, err = v.router.Admin(ctx, protocol.AdminRequest{ReadAccess: true})
			return err
		})
	})
	if err == nil && result.Refused != nil {
		err = result.Refused
	}
	if err != nil {
		return policy.Rules{}, &Error{op, "", OutcomeNotApplied, err}
	}
	return result.Access, nil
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
