package router

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// reach returns the means of reaching a member, for a check.
func (r *Router) reach(ctx context.Context, id statemachine.NodeID) (protocol.Member, error) {
	if id == r.cfg.Process.Node {
		if local := r.runningLocal(); local != nil {
			return local, nil
		}
		return nil, errors.New("the local replicas have stopped")
	}
	conn, err := r.connect(ctx, id)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// connect returns a connection to a member. It keeps dialing until ctx is done.
func (r *Router) connect(ctx context.Context, id statemachine.NodeID) (*remote.Conn, error) {
	for ctx.Err() == nil {
		r.mu.Lock()
		m := r.members[id]
		if m == nil {
			r.mu.Unlock()
			return nil, errors.New("the member has left the cluster")
		}
		conn := m.conn
		changed := r.changed.Next()
		if conn == nil && !m.dialing {
			m.dialing = true
			address := m.address
			delay := time.Until(m.dialAt)
			r.wg.Go(func() { r.redial(id, m, address, delay) })
		}
		r.mu.Unlock()
		if conn != nil && conn.Err() == nil {
			return conn, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil, ctx.Err()
}

// connectAny dials the members in turn, once each, until one is connected or is being dialed.
func (r *Router) connectAny(ids []statemachine.NodeID) {
	for _, id := range ids {
		r.mu.Lock()
		m := r.members[id]
		if m == nil || m.dialing || slices.ContainsFunc(ids, r.hasConnLocked) {
			r.mu.Unlock()
			return
		}
		m.dialing = true
		address := m.address
		r.mu.Unlock()
		r.redial(id, m, address, 0)
	}
}

// redial dials a member once, after a delay. All routes share the result.
func (r *Router) redial(id statemachine.NodeID, m *member, address string, delay time.Duration) {
	if !wait.Sleep(r.ctx, delay) {
		return
	}
	start := time.Now()
	reached, err := r.dial(r.ctx, address)
	if err == nil && reached != id {
		err = fmt.Errorf("address belongs to %s", r.latest.Load().Label(reached))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		m.backoff.Reset()
	} else if m.conn == nil {
		r.logFailure(address, m.err, err, m.recordFailedDial(start))
		m.failure = failure{err, time.Now()}
	}
	m.dialing = false
	m.backoff.Limit = r.cluster.ElectionTimeout
	if errors.Is(err, protocol.ErrOverQuota) {
		m.backoff.Limit = maxOverloadDelay
	} else if isOverload(err) && r.cfg.Local == nil {
		m.backoff.Limit = minOverloadDelay // no longer, because the member may only have been frozen
	}
	m.dialAt = time.Now().Add(m.backoff.Next())
	r.changed.Broadcast()
}

// recordFailedDial notes that a dial that began at start has failed. It returns true once for each
// series of failures, when the series has lasted for unreachableLogDelay.
func (m *member) recordFailedDial(start time.Time) (lasting bool) {
	// A member is dialed only while a search needs it. After a pause, it may have been up since the
	// previous failure, so a new series begins.
	paused := start.Sub(m.dialAt) > unreachableLogDelay
	if m.failingSince.IsZero() || paused {
		m.failingSince = start
		m.warned = false
	}
	if m.warned || time.Since(m.failingSince) < unreachableLogDelay {
		return false
	}
	m.warned = true
	return true
}

// logFailure logs that address could not be reached. previous is the error of the attempt before,
// or nil.
//
// The first failure in a series is routine, because members restart, and is logged at level Info. A
// warning follows if lasting is true, and for the first failure that is a rejection, a denial or
// ErrClusterChanged. On a member logFailure logs nothing, because the host already logs the state
// of its peers.
func (r *Router) logFailure(address string, previous, err error, lasting bool) {
	if r.cfg.Local != nil || r.ctx.Err() != nil {
		return
	}
	log := r.cfg.Logger
	if cluster := r.latest.Load(); cluster != nil {
		for id := range cluster.Members {
			if cluster.Members[id] == address {
				log = r.cfg.Logger.With("member", cluster.Label(id))
			}
		}
	}
	became := func(target error) bool { return errors.Is(err, target) && !errors.Is(previous, target) }
	switch {
	case lasting || became(netstream.ErrRejected) || became(catalog.ErrPermissionDenied) || became(protocol.ErrClusterChanged):
		log.Warn("cannot reach member", "address", address, "cause", err)
	case previous == nil:
		log.Info("no connection to member", "address", address, "cause", err)
	}
}

// dial connects to address and registers the connection under the ID of the member
// that answers.
func (r *Router) dial(ctx context.Context, address string) (statemachine.NodeID, error) {
	conn, err := remote.Dial(ctx, r.cfg.Endpoint, address, r.cfg.Secret, r.cfg.Process.Instance)
	if err != nil {
		return 0, err
	}
	used, err := r.register(conn)
	if errors.Is(err, protocol.ErrClusterChanged) && r.shouldFollow(ctx, conn) && r.follow(ctx, address, conn.Cluster.ID) {
		err = nil
	}
	if !used {
		conn.Close()
	}
	return conn.Node, err
}

// register starts using conn, unless its member has a connection that is not expiring.
// A client's first connection also creates the routes.
//
// If used is false, the caller must close conn. The error
// says why the member must not be used: it was removed or replaced, or belongs to another cluster.
func (r *Router) register(conn *remote.Conn) (used bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.monitor(conn)
	conn.ReportPeerDelay(r.setPeerDelay)
	c := conn.Cluster
	_, listed := c.Members[conn.Node]
	switch {
	case !listed:
		return false, fmt.Errorf("%s was removed", conn.Label())
	case !r.Connected():
		r.denial.Store(nil) // before WaitConnected can return
		r.initLocked(c, target{conn, conn.Node})
		r.cfg.Logger.Info("connected to cluster", "member", conn.Label(), "cluster_id", c.ID.String(), "generation", c.Generation)
	case c.ID != r.cluster.ID || c.Groups != r.cluster.Groups:
		return false, r.otherClusterError(conn)
	case c.Version > r.latest.Load().Version, !reflect.DeepEqual(c.Policy, r.Policy()):
		r.learnLocked(c)
	}
	m := r.members[conn.Node]
	switch {
	case m == nil || c.Stores[conn.Node] != r.latest.Load().Stores[conn.Node]:
		return false, fmt.Errorf("%s was removed or replaced", conn.Label())
	case m.conn != nil && m.conn.Expiring():
		m.conn.Close() // its routes continue on conn; see Route.useReplacement
	case m.conn != nil:
		return false, nil
	}
	m.conn = conn
	r.denial.Store(nil)
	r.roundTrip = conn.RoundTrip()
	r.connections.Add(1)
	m.err = nil
	m.failingSince = time.Time{}
	r.changed.Broadcast()
	r.wg.Go(func() {
		for conn.WaitExpiring() {
			_, _ = r.dial(r.ctx, conn.Address) // closes conn if it reaches the same member
		}
	})
	r.wg.Go(func() {
		defer context.AfterFunc(r.ctx, conn.Close)()
		conn.Run(func(g statemachine.GroupID) protocol.Sink { return source{r.routes[g-1], conn} }, func(c protocol.Cluster) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.learnLocked(c)
		})
		r.mu.Lock()
		defer r.mu.Unlock()
		if m.conn != conn { // replaced
			return
		}
		m.conn = nil
		m.failure = failure{conn.Err(), time.Now()}
		if r.members[conn.Node] == m {
			r.logFailure(m.address, nil, m.err, false)
		}
		r.changed.Broadcast()
	})
	return true, nil
}
