package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// stallThreshold is how long one iteration of an internal loop may run before
// [Coordinator.Live] fails. It is twice DefaultTTL, so leases with the default TTL
// are already lost by the time a liveness probe restarts the process.
const stallThreshold = 2 * DefaultTTL

// minUptime is how long a process with failed storage runs before Live asks for a restart that the
// cluster does not need yet. It limits the restarts of a process whose disk fails again after each
// Open. It does not prevent a crash loop if Open itself fails, as it does while Linux keeps the
// file system read-only after a write error; see [Storage failures].
//
// [Storage failures]: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/cluster.md#storage-failures
const minUptime = 10 * time.Minute

// Live returns an error if the process should be restarted. It does not block. It fails in three
// cases:
//   - The coordinator has stopped after a fatal error. The error then wraps Status.Err.
//   - A group's apply loop or renewal loop has been stalled for 30 seconds.
//   - The member's storage has failed, and the process either cannot reach a quorum of some group,
//     or has run for 10 minutes and holds no lease. The error then wraps Status.Member.StorageErr.
//
// Live does not fail only because the process lacks a quorum, is installing a snapshot,
// is handing over or is closed.
func (c *Coordinator) Live() error {
	if err := cmp.Or(c.fatalError(), c.checkStorage()); err != nil {
		return &Error{"Live", "", OutcomeNotApplied, err}
	}
	var stalls []error
	check := func(loop string, g *group, since time.Time, busy bool) {
		d := time.Since(since)
		if busy && d >= stallThreshold {
			stalls = append(stalls, fmt.Errorf("group %d: %s loop stalled for %v", g.id, loop, d.Round(time.Second)))
		}
	}
	for _, g := range c.view().knownGroups() {
		if c.host != nil {
			since, busy := c.host.ApplyingSince(g.id)
			check("apply", g, since, busy)
		}
		since, busy := g.watchdog.Since()
		check("renewal", g, since, busy)
	}
	if len(stalls) > 0 {
		return &Error{"Live", "", OutcomeNotApplied, errors.Join(stalls...)}
	}
	return nil
}

// checkStorage returns an error if the member's storage has failed, and it is time for the restart
// that makes the replicas run again. Without that restart:
//
//  1. Member A gets an I/O error for a second. It stops its replicas, and continues through B and
//     C.
//  2. Days later, B does the same.
//  3. All three disks work, but the cluster has no quorum until a person acts.
func (c *Coordinator) checkStorage() error {
	err := c.health().StorageErr
	if failed := err != nil && c.closedErr() == nil; !failed {
		return nil
	}
	for _, g := range c.view().knownGroups() {
		if !g.route.Status().Available {
			return fmt.Errorf("%w; restart this process, because group %d has no quorum without it", err, g.id)
		}
	}
	if c.now().Sub(c.opened) >= minUptime && !c.holdsLease() {
		return fmt.Errorf("%w; restart this process, which holds no lease", err)
	}
	return nil
}

var (
	errNotConnected = errors.New("not connected to any member")
	errNotGranting  = errors.New("the cluster is not granting locks yet")
	errNoQuorum     = errors.New("no quorum")
	errNoRoute      = errors.New("cannot reach a leader with a quorum (`palisadectl status` shows why)")
)

// Available returns nil if this process can take locks in every group, through its own
// replica or through another member. Otherwise the error wraps [ErrUnavailable] or
// [ErrClosed], or [ErrPermissionDenied] on a client whose tenant is denied, or [ErrInvalid] if
// the cluster does not allow the process's TTL. Available does not block.
//
// A member is available through the others while it is catching up, is not admitted, or has failed
// storage. Status.Member reports those conditions.
//
// Available fails until a client first connects. It tolerates a normal failover, and
// fails once a group has been unreachable for 3 election timeouts (at least 1
// second). An idle client can take about 20 seconds longer to notice. A client skips
// groups that it has never needed and that would require more connections.
//
// Without a quorum, Available fails in every process. For a readiness probe, use
// [Coordinator.Ready] instead.
func (c *Coordinator) Available() error {
	if err := c.checkAvailable(c.explainUnavailable); err != nil {
		return &Error{"Available", "", OutcomeNotApplied, err}
	}
	return nil
}

// explainUnavailable is like unavailable, but also says why the replicas of a member do not vote.
func (c *Coordinator) explainUnavailable(cause error) error {
	err := c.unavailable(cause)
	health := c.health()
	if own := cmp.Or(health.StorageErr, catchUpError(health)); own != nil {
		return fmt.Errorf("%w; this node: %w", err, own)
	}
	return err
}

// catchUpError returns MemberStatus.CatchUpErr.
func catchUpError(health protocol.Health) error {
	if health.StorageErr != nil || health.MemberErr != nil {
		return nil
	}
	return health.CatchUpErr
}

// checkAvailable returns why the process cannot take locks, or nil. It passes the causes that the
// state of the peers may account for through explain.
func (c *Coordinator) checkAvailable(explain func(cause error) error) error {
	if err := c.closedErr(); err != nil {
		return err
	}
	v := c.view()
	if err := v.router.Denied(); err != nil {
		return err
	}
	if !v.router.Connected() {
		return explain(errNotConnected)
	}
	if c.recovering() {
		return explain(errNotGranting)
	}
	for _, g := range v.groups {
		if !g.route.Active() {
			continue
		}
		if err := g.checkAccepting(); err != nil {
			return err
		}
		if !g.route.Status().Available {
			return fmt.Errorf("group %d: %w", g.id, explain(c.noRouteError(g, c.health().Peers)))
		}
	}
	return c.checkTTL()
}

// noRouteError says why no member serves g. Only a member can count the running voters.
func (c *Coordinator) noRouteError(g *group, peers []protocol.Peer) error {
	rejected := slices.ContainsFunc(peers, func(p protocol.Peer) bool { return protocol.RejectsWorkingPeer(p.Err) })
	if c.host == nil || rejected {
		return errNoRoute
	}
	groups := c.host.Membership().Groups
	if int(g.id) > len(groups) {
		return errNoRoute
	}
	status := groups[g.id-1]
	if status.HasQuorum() {
		return errNoRoute
	}
	return fmt.Errorf("%w with %d of %d voters: see `palisadectl status`", errNoQuorum, status.Running, len(status.Voters))
}

// WaitAvailable blocks until this process can take locks in every group, and so until
// [Coordinator.Available] returns nil. Unlike Available, it contacts a quorum on every call. A new
// cluster becomes available only after all its members have started; afterwards a majority of each
// group is enough. After a recovery, WaitAvailable also blocks for the recovery wait.
//
// WaitAvailable does not wait until a member is admitted or has caught up, because the member takes
// locks through the others meanwhile, as a spare does. [Coordinator.Ready] can thus still fail.
//
// If the deadline of ctx passes in an outage, the error wraps [ErrUnavailable] and names any
// members that are unreachable or rejected the handshake. WaitAvailable fails without waiting for
// ctx if the members are low on disk space, after a fatal error, if the seeds have rejected this
// client, or if the cluster does not allow the process's TTL.
func (c *Coordinator) WaitAvailable(ctx context.Context) error {
	if err := checkContext(ctx, "WaitAvailable"); err != nil {
		return err
	}
	for {
		if err := c.contactQuorums(ctx); err != nil {
			return &Error{"WaitAvailable", "", OutcomeNotApplied, err}
		}
		// The first group may have failed while the last was awaited. The responses may also have
		// been the first news of a recovery, or of low disk space.
		err := c.checkAvailable(c.explainUnavailable)
		switch {
		case err == nil:
			return nil
		case !errors.Is(err, ErrUnavailable):
			return &Error{"WaitAvailable", "", OutcomeNotApplied, err}
		case !wait.Sleep(ctx, c.pollInterval()):
			return &Error{"WaitAvailable", "", OutcomeNotApplied, fmt.Errorf("%w: %w", contextError(ctx), err)}
		}
	}
}

// contactQuorums blocks until any recovery wait has ended, and a quorum of each group has answered.
func (c *Coordinator) contactQuorums(ctx context.Context) error {
	var g *group
	err := c.read(ctx, func(ctx context.Context, v *clusterView) error {
		for c.recovering() {
			if !wait.Sleep(ctx, c.pollInterval()) {
				return ctx.Err()
			}
		}
		for _, g = range v.groups {
			if err := g.route.Accepting(); err != nil {
				return err
			}
			if _, err := g.route.Query(ctx, protocol.Query{Linearizable: true}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil && g != nil {
		return fmt.Errorf("group %d: %w", g.id, err)
	}
	return err
}

// pollsPerElection is how often WaitAvailable and WaitReconciled check for progress, per election
// timeout.
const pollsPerElection = 10

func (c *Coordinator) pollInterval() time.Duration { return c.electionTimeout() / pollsPerElection }

// recovering reports whether the cluster is in its recovery wait.
func (c *Coordinator) recovering() bool {
	cluster, _ := c.view().router.Cluster()
	return cluster.Recovering
}
