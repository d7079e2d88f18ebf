package coordinator

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

const (
	// startupGrace is how long a process may wait for the cluster without a warning.
	startupGrace = 3 * time.Second
	// electionGrace replaces startupGrace while nothing is wrong with the process or its peers. The
	// first election begins only when the last member has started, and may need several rounds.
	electionGrace = 10 * time.Second
	// startupPollInterval is how soon the end of the wait is noticed.
	startupPollInterval = 500 * time.Millisecond

	// The time between two warnings doubles from the first of these to the second.
	minStartupLogInterval = 10 * time.Second
	maxStartupLogInterval = time.Minute

	maxLoggedPeers = 8
)

// Ready returns nil once a rollout may go on to the next process. Use it as the readiness probe
// of a service; package observe serves it as /readyz. It does not block.
//
// A member is ready when its own replicas vote and have caught up, however long that takes. It
// also waits while a group replaces a lost voter, unless it has restarted as a voter of that group.
// A spare is ready when the members have reached it at its advertised address and none is
// waiting to be replaced, and a client when it has connected. The cluster must also allow the
// process's TTL.
//
// The seeds of a member or a spare must also resolve, and lead to that process and to others. A new
// process therefore waits for any DNS cache.
//
// A process is also ready with evidence that the cluster is down, so that a fix can be deployed
// during an outage. Such evidence is that most members refuse connections, or that a process which
// is ready cannot reach them either. That takes about 5 election timeouts, or 30 if the members
// answer but commit nothing. Time alone never suffices: a process is not ready while its own
// seeds, certificate or network may be what keeps it from the cluster, so the rollout of such a
// mistake stops. A few mistakes, such as a wrong port, look exactly like an outage and do not stop
// their rollout; see [Mistakes that do not stop a rollout].
//
// Until the process is ready, the error says what it waits for. Afterwards Ready fails only
// with [ErrClosed], once the process begins to stop. Unlike [Coordinator.Available], it thus keeps
// a service reachable while the cluster has no quorum. Do not use it as a startup probe, which
// would kill a member that needs long to catch up.
//
// [Mistakes that do not stop a rollout]: https://github.com/palisade-go/palisade/blob/main/docs/reference/clusters.md#mistakes-that-do-not-stop-a-rollout
func (c *Coordinator) Ready() error {
	if c.stopping.Load() {
		return &Error{"Ready", "", OutcomeNotApplied, cmp.Or(c.closedErr(), ErrClosed)}
	}
	if err := cmp.Or(c.closedErr(), c.checkReady()); err != nil {
		return &Error{"Ready", "", OutcomeNotApplied, err}
	}
	return nil
}

// checkReady returns why the process is not ready. Once it has returned nil, it always does.
func (c *Coordinator) checkReady() error {
	if c.ready.Load() {
		return nil
	}
	health := c.health()
	switch {
	case health.StorageErr != nil:
		return health.StorageErr
	case health.SeedsErr != nil:
		return appendPeerErrors(fmt.Errorf("%w: %w", ErrUnavailable, health.SeedsErr), health.PeersToReport())
	case health.MemberErr != nil:
		return appendPeerErrors(health.MemberErr, health.PeersToReport())
	case health.CatchUpErr != nil:
		return c.unavailable(health.CatchUpErr)
	}
	if router := c.view().router; !router.Connected() {
		return cmp.Or(router.Denied(), c.unavailable(errNotConnected))
	}
	if err := c.checkTTL(); err != nil {
		return err
	}
	c.setReady()
	return nil
}

// setReady makes checkReady succeed from now on.
func (c *Coordinator) setReady() {
	c.ready.Store(true)
	if c.host != nil {
		c.host.SetReady()
	}
}

// checkTTL compares the configured TTL with the cluster's limits, which Open and Connect did not
// know.
//
// Suppose that a release raises both TTL and MaxTTL. Its configuration is valid, but the cluster
// keeps the MaxTTL with which it began. Every acquire of the new processes then fails, so the
// rollout must stop.
func (c *Coordinator) checkTTL() error {
	limits, _ := c.ttlLimits(c.view())
	err := limits.check(c.cfg.TTL)
	if err == nil {
		return nil
	}
	if c.cfg.TTL > limits.max {
		err = fmt.Errorf("%w; an existing cluster raises its MaxTTL only with `palisadectl recover --replace`, which ends all leases", err)
	}
	return fmt.Errorf("%w: %w", ErrInvalid, err)
}

// watchStartup logs what the process waits for, until it is ready and available, or stops. It
// also makes the process ready if its cluster is down.
//
// Open and Connect do not wait for other processes, and Acquire waits without a time limit. Without
// these records, a program whose peers are down or misconfigured would just hang. The components
// that lose a peer later log that themselves, so no timer is needed afterwards.
func (c *Coordinator) watchStartup() {
	start := time.Now()
	nextWarning := start
	var interval time.Duration // 0 until the first warning
	for delay := startupGrace; wait.Sleep(c.accepting, delay); delay = startupPollInterval {
		if c.checkReady() != nil && c.health().FoundDown {
			c.logger.Warn("reporting the process as ready, because the cluster is down; a rollout will go on")
			c.setReady()
		}

		// A member is available through the others before it votes. If it became ready then, a
		// rollout would stop a second voter.
		err := c.checkAvailable(func(cause error) error { return cause })
		health := c.health()
		err = cmp.Or(err, health.StorageErr, health.MemberErr, health.CatchUpErr, health.SeedsErr)
		waited := time.Since(start).Round(time.Second)
		switch {
		case errors.Is(err, ErrClosed):
			return
		case err == nil:
			c.setReady()
			if interval > 0 {
				// This is a warning so that it appears wherever the others did.
				c.logger.Warn("no longer waiting for the cluster; available", "waited", waited)
			}
			return
		case time.Now().Before(nextWarning):
			continue
		}

		peers := c.peerProblems(health.PeersToReport(), errors.Is(err, errNotConnected) && health.Outage.IsZero())
		localErr := cmp.Or(health.StorageErr, health.MemberErr)
		if localErr == nil && len(peers) == 0 && waited < electionGrace {
			continue
		}
		if !health.Outage.IsZero() {
			localErr = protocol.OutageError(health.Outage)
		}
		attrs := []any{"waited", waited, "cause", cmp.Or(localErr, err).Error()}
		if health.SeedsErr != nil && !errors.Is(err, health.SeedsErr) {
			attrs = append(attrs, "seeds", health.SeedsErr.Error())
		}
		if len(peers) > 0 {
			listed := peers[:min(len(peers), maxLoggedPeers)]
			attrs = append(attrs, "peers", strings.Join(listed, "; ")+formatMore(len(peers)-len(listed)))
		}
		c.logger.Warn("waiting for the cluster", attrs...)
		interval = min(max(2*interval, minStartupLogInterval), maxStartupLogInterval)
		nextWarning = time.Now().Add(interval)
	}
}

// peerProblems says what is wrong with each peer that the process cannot use. If needsSeeds is
// true, it includes the seeds whose first dial has not ended.
func (c *Coordinator) peerProblems(peers []protocol.Peer, needsSeeds bool) []string {
	const noAnswer = "no answer yet"
	var lines []string
	failed := map[string]bool{}
	for _, p := range peers {
		name := "seed " + p.Address
		if p.Node != 0 {
			name = cmp.Or(p.Name, "member") + " at " + p.Address
		}
		switch {
		case p.Err != nil:
			failed[p.Address] = true
			lines = append(lines, fmt.Sprintf("%s: %v", name, p.Err))
		case !p.Reachable && c.host != nil: // a client dials only the members that it needs
			lines = append(lines, name+": "+noAnswer)
		}
	}
	// A seed may be a DNS name, whose failures are listed under its IP addresses.
	if !needsSeeds || len(failed) >= len(c.seeds) {
		return lines
	}
	for _, seed := range c.seeds {
		if !failed[seed] {
			lines = append(lines, "seed "+seed+": "+noAnswer)
		}
	}
	return lines
}
