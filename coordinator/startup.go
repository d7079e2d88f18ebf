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
	// startupGrace is how long a process may be unready after its start without a warning.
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

// logStartup logs what the process waits for, until it is ready for the first time or stops.
//
// Open and Connect do not wait for other processes, and Acquire waits without a time limit. Without
// these records, a program whose peers are down or misconfigured would just hang. The components
// that lose a peer later log that themselves, so a ready process needs no timer here.
func (c *Coordinator) logStartup() {
	start := time.Now()
	nextWarning := start
	var interval time.Duration // 0 until the first warning
	for delay := startupGrace; wait.Sleep(c.accepting, delay); delay = startupPollInterval {
		err := c.readiness(func(cause error) error { return cause })
		waited := time.Since(start).Round(time.Second)
		switch {
		case errors.Is(err, ErrClosed):
			return
		case err == nil:
			if interval > 0 {
				// This is a warning so that it appears wherever the others did.
				c.logger.Warn("no longer waiting for the cluster; ready", "waited", waited)
			}
			return
		case time.Now().Before(nextWarning):
			continue
		}

		health := c.health()
		peers := c.peerProblems(health.Peers, errors.Is(err, errNotConnected))
		localErr := cmp.Or(health.StorageErr, health.MemberErr)
		if localErr == nil && len(peers) == 0 && waited < electionGrace {
			continue
		}
		attrs := []any{"waited", waited, "cause", cmp.Or(localErr, err).Error()}
		if len(peers) > 0 {
			listed := peers[:min(len(peers), maxLoggedPeers)]
			attrs = append(attrs, "peers", strings.Join(listed, "; ")+formatMore(len(peers)-len(listed)))
		}
		c.logger.Warn("waiting for the cluster", attrs...)
		interval = min(max(2*interval, minStartupLogInterval), maxStartupLogInterval)
		nextWarning = time.Now().Add(interval)
	}
}

// peerProblems says what is wrong with each peer that the process cannot use. If needsSeeds is true,
// it includes the seeds whose first dial has not ended.
func (c *Coordinator) peerProblems(peers []protocol.Peer, needsSeeds bool) []string {
	const noAnswer = "no answer yet"
	var lines []string
	failed := map[string]bool{}
	for _, p := range peers {
		name := "seed " + p.Address
		if p.Node != 0 {
			name = fmt.Sprintf("node %d at %s", p.Node, p.Address)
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
