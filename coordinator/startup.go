package coordinator

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

const (
	// startupGrace is how long a process may be unready after its start without a warning. It
	// covers an election with the default timeout.
	startupGrace = 3 * time.Second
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
		case !time.Now().Before(nextWarning):
			c.logWait(err, waited)
			interval = min(max(2*interval, minStartupLogInterval), maxStartupLogInterval)
			nextWarning = time.Now().Add(interval)
		}
	}
}

// logWait logs why the process is not ready, and what is wrong with each peer that it cannot use.
func (c *Coordinator) logWait(cause error, waited time.Duration) {
	const noAnswer = "no answer yet"
	health := c.health()
	var peers []string
	failed := map[string]bool{}
	for _, p := range health.Peers {
		name := "seed " + p.Address
		if p.Node != 0 {
			name = fmt.Sprintf("node %d at %s", p.Node, p.Address)
		}
		switch {
		case p.Err != nil:
			failed[p.Address] = true
			peers = append(peers, fmt.Sprintf("%s: %v", name, p.Err))
		case !p.Reachable && c.host != nil: // a client dials only the members that it needs
			peers = append(peers, name+": "+noAnswer)
		}
	}
	for _, seed := range c.seeds {
		if !failed[seed] && errors.Is(cause, errNotConnected) {
			peers = append(peers, "seed "+seed+": "+noAnswer)
		}
	}

	attrs := []any{"waited", waited, "cause", cmp.Or(health.StorageErr, health.MemberErr, cause).Error()}
	if len(peers) > 0 {
		listed := peers[:min(len(peers), maxLoggedPeers)]
		attrs = append(attrs, "peers", strings.Join(listed, "; ")+formatMore(len(peers)-len(listed)))
	}
	c.logger.Warn("waiting for the cluster", attrs...)
}
