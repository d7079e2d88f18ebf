package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// A groupFilter reports whether a request needs a group, in a cluster that has count groups.
type groupFilter func(group, count int) bool

func allGroups(_, _ int) bool { return true }

func catalogGroup(group, _ int) bool { return group == int(catalog.StorageGroup) }

func groupOf(key string) groupFilter {
	return func(group, count int) bool { return group == int(protocol.GroupOf(key, count)) }
}

// withQuorum combines withClient and requireQuorum.
func (c *cli) withQuorum(ctx context.Context, needs groupFilter, fn func(context.Context, *coordinator.Coordinator) error) error {
	return c.withClient(ctx, func(client *coordinator.Coordinator) error {
		return requireQuorum(ctx, client, needs, func(ctx context.Context) error { return fn(ctx, client) })
	})
}

// requireQuorum calls fn, and cancels it if a group that it needs has no quorum.
func requireQuorum(ctx context.Context, client *coordinator.Coordinator, needs groupFilter, fn func(context.Context) error) error {
	watch := func(ctx context.Context) string { return awaitQuorumProblem(ctx, client, needs) }
	problem, err := callUntilProblem(ctx, watch, fn)
	if err == nil || problem == "" {
		return err
	}
	if failure, ok := errors.AsType[*coordinator.Error](err); ok && failure.Outcome == coordinator.OutcomeUnknown {
		problem += "; the change may still take effect"
	}
	return exitf(exitUnavailable, "%s: see 'palisadectl status'", problem)
}

// callUntilProblem calls fn, and cancels it if watch finds a problem first. watch must return ""
// once its context is done.
func callUntilProblem(ctx context.Context, watch func(context.Context) string, fn func(context.Context) error) (problem string, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	found := make(chan string, 1)
	go func() {
		found <- watch(ctx)
		cancel()
	}()
	err := fn(ctx)
	cancel()
	return <-found, err
}

// describeTimeout limits one poll. Describe waits half of it for a quorum, and then asks any
// member.
const describeTimeout = time.Second

// awaitQuorumProblem polls until a needed group has no quorum, and returns the reason. It returns
// "" once ctx is done.
//
// An election is no such problem, because a majority of the voters keeps running. But a member that
// has just started reports its peers as unreachable until it hears from them, so two polls in a row
// must agree.
func awaitQuorumProblem(ctx context.Context, client *coordinator.Coordinator, needs groupFilter) string {
	lostBefore := false
	for pause(ctx) {
		poll, cancel := context.WithTimeout(ctx, describeTimeout)
		info, err := admin.Describe(poll, client)
		cancel()
		lost := err == nil && slices.ContainsFunc(info.Groups, func(g admin.Group) bool {
			return needs(g.Group, len(info.Groups)) && g.Running < g.Quorum()
		})
		if lost && lostBefore {
			return info.Diagnose().Problem
		}
		lostBefore = lost
	}
	return ""
}
