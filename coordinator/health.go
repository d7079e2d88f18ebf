package coordinator

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
)

// StallThreshold is how long one iteration of an internal loop may run before
// [Coordinator.Live] fails. It is twice DefaultTTL, so leases with the default TTL
// are already lost by the time a liveness probe restarts the process.
const StallThreshold = 2 * DefaultTTL

// Live returns an error if a group's apply loop or renewal loop has been stalled
// for [StallThreshold]. The process should then be restarted. Live does not block.
//
// Live does not fail because the node lacks a quorum, is installing a snapshot,
// is closed or has stopped after a fatal error.
func (c *Coordinator) Live() error {
	var stalls []error
	check := func(loop string, g *group, since time.Time, busy bool) {
		if d := time.Since(since); busy && d >= StallThreshold {
			stalls = append(stalls, fmt.Errorf("group %d: %s loop stalled for %v", g.id, loop, d.Round(time.Second)))
		}
	}
	for _, g := range c.groups {
		since, busy := c.replica.ApplyingSince(g.id)
		check("apply", g, since, busy)
		since, busy = g.watchdog.Since()
		check("renewal", g, since, busy)
	}
	if len(stalls) > 0 {
		return &Error{"Live", "", OutcomeNotApplied, errors.Join(stalls...)}
	}
	return nil
}

var errNotCaughtUp = errors.New("not caught up since startup")

// Ready returns nil if the node has caught up with every group since Open and is
// accepting requests. Otherwise the error wraps [ErrUnavailable] or [ErrClosed].
// Ready does not block.
//
// A ready node stays ready if the cluster loses its quorum, because taking the
// node out of service would not restore the quorum.
func (c *Coordinator) Ready() error {
	if err := c.checkAccepting(); err != nil {
		return &Error{"Ready", "", OutcomeNotApplied, err}
	}
	for _, g := range c.groups {
		if g.lastRenewal.Load() == neverRenewed {
			return &Error{"Ready", "", OutcomeNotApplied, fmt.Errorf("group %d: %w", g.id, c.unavailable(errNotCaughtUp))}
		}
	}
	return nil
}

// WaitReady blocks until every group has a leader and this node has caught up with
// it. Unlike Ready, it contacts a quorum on every call. A new cluster becomes ready
// only after all its members have started; afterwards a majority is enough.
//
// If ctx is done first, the error wraps [ErrUnavailable] and names any peers that
// are unreachable or rejected the handshake. WaitReady fails immediately if the
// node is low on disk space, is closed or has a fatal error.
func (c *Coordinator) WaitReady(ctx context.Context) error {
	if err := checkContext(ctx, "WaitReady"); err != nil {
		return err
	}
	for _, g := range c.groups {
		err := c.read(ctx, forever, func(ctx context.Context) error {
			_, err := c.backend.Query(ctx, g.id, backend.Query{Linearizable: true})
			return err
		})
		if err != nil {
			return &Error{"WaitReady", "", OutcomeNotApplied, err}
		}
	}
	return nil
}

// LiveHandler returns a handler for a liveness probe. It responds to GET and HEAD
// with 200 if Live returns nil, and otherwise with 503 and the error text.
func (c *Coordinator) LiveHandler() http.Handler { return healthHandler(c.Live) }

// ReadyHandler returns a handler for a readiness probe. It is like LiveHandler but
// calls Ready. Do not use it for a probe that restarts the process.
func (c *Coordinator) ReadyHandler() http.Handler { return healthHandler(c.Ready) }

func healthHandler(check func() error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "method not allowed", http.StatusMethodNotAllowed)
			return
		}
		if err := check(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = io.WriteString(w, "ok\n")
	})
}
