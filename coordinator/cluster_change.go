package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/router"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// clusterView holds the state that is valid in only one cluster: connections, routes
// and sessions. A process replaces its view after a recovery. Each request and each read
// belongs to one view, so it never mixes the groups of two clusters.
type clusterView struct {
	c       *Coordinator
	router  *router.Router
	groups  []*group // indexed by group ID - 1; valid once router.Connected is true
	pacer   *router.Pacer
	started chan struct{} // closed when the groups may use the router

	// accepting is canceled with Coordinator.accepting, or after superseded is set.
	accepting  context.Context
	cancel     context.CancelCauseFunc
	superseded atomic.Bool

	detector        detector
	earlierSwitches uint64 // of previous views
}

func (c *Coordinator) view() *clusterView { return c.current.Load() }

func (c *Coordinator) newView() *clusterView {
	v := &clusterView{c: c, pacer: router.NewPacer(max(3, runtime.GOMAXPROCS(0))), started: make(chan struct{})}
	v.detector = detector{view: v, waits: map[*nestedWait]struct{}{}}
	v.accepting, v.cancel = context.WithCancelCause(c.accepting)
	return v
}

// followRecoveries moves the process to each cluster that replaces its own. A member also starts
// again in the same cluster if that has lost entries that the process has seen.
func (c *Coordinator) followRecoveries() {
	for {
		old := c.view()
		next := c.newView()
		next.router = old.router.Next(c.running, next.addGroup)
		if next.router == nil {
			return
		}
		from, _ := old.router.Cluster()
		to, _ := next.router.Cluster()
		cause := fmt.Errorf("%w: cluster %v has replaced %v", ErrClusterChanged, to.ID, from.ID)
		if to.ID == from.ID {
			cause = fmt.Errorf("%w: a group has lost committed entries", ErrClusterChanged)
			c.logger.Warn("a group has lost committed entries; all leases and queue positions are lost")
		} else {
			c.logger.Warn("cluster was replaced; all leases and queue positions are lost", "cluster_id", to.ID.String(), "generation", to.Generation)
		}

		next.earlierSwitches = old.switches()
		c.current.Store(next)
		old.superseded.Store(true)
		old.cancel(fmt.Errorf("%w: %w", ErrUnavailable, cause))
		c.mu.Lock()
		requests := slices.Collect(maps.Keys(c.requests))
		c.mu.Unlock()
		for _, s := range requests {
			if s.view == old {
				s.abandon(cause)
			}
		}
		old.close()
		for _, g := range old.groups {
			// Observers may have been told that the old group is failing. The new group has
			// not failed, so it would never report a recovery. Report one for it.
			if g.renewalFailing.Swap(false) {
				g.emitRenewal()
			}
		}
		// The new cluster knows nothing of the old leases. If its groups started earlier, one
		// caller could be granted a key while another still saw its old lease on it as held.
		close(next.started)
		c.env.OnChange()
	}
}

func (v *clusterView) addGroup(cluster protocol.Cluster, route *router.Route) router.Sink {
	g := newGroup(v, cluster, route)
	v.groups = append(v.groups, g)
	go g.run()
	return g
}

// close stops the router and the groups.
func (v *clusterView) close() {
	v.router.Close()
	for _, g := range v.groups {
		close(g.stop)
		<-g.stopped
	}
}

// err returns nil while the view accepts requests.
func (v *clusterView) err() error {
	if v.accepting.Err() == nil {
		return nil
	}
	return context.Cause(v.accepting)
}

// knownGroups returns all groups, or nil until this process has reached the cluster.
func (v *clusterView) knownGroups() []*group {
	if !v.router.Connected() {
		return nil
	}
	return v.groups
}

func (v *clusterView) groupOf(key string) *group {
	return v.groups[protocol.GroupOf(key, len(v.groups))-1]
}

// switches returns Status.MemberSwitches.
func (v *clusterView) switches() uint64 {
	n := v.earlierSwitches
	for _, g := range v.knownGroups() {
		n += g.route.Status().Switches
	}
	return n
}

// inView calls fn with the current view. If fn fails and the view has been superseded, it calls fn
// again with the new one.
func (c *Coordinator) inView(fn func(*clusterView) error) error {
	for {
		v := c.view()
		err := fn(v)
		if err == nil || !v.superseded.Load() {
			return err
		}
	}
}

// read is like clusterView.read, but starts again if the view is superseded.
func (c *Coordinator) read(ctx context.Context, fn func(context.Context, *clusterView) error) error {
	return c.inView(func(v *clusterView) error {
		return v.read(ctx, func(ctx context.Context) error { return fn(ctx, v) })
	})
}

// read waits until the groups are known and then calls fn. Both steps end when ctx
// is done, or when the view stops accepting requests.
func (v *clusterView) read(ctx context.Context, fn func(context.Context) error) error {
	if err := v.c.closedErr(); err != nil {
		return err
	}
	bounded, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(v.accepting, cancel)()

	err := v.call(bounded, fn)
	if err != nil && v.err() != nil {
		return v.err()
	}
	return err
}

// call is like read, but continues when the view stops accepting requests.
func (v *clusterView) call(ctx context.Context, fn func(context.Context) error) error {
	began := time.Now()
	err := v.router.WaitConnected(ctx)
	if err == nil {
		err = fn(ctx)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrPermissionDenied):
		return err
	case errors.Is(err, protocol.ErrOverQuota):
		return fmt.Errorf("%w: %v", ErrLimitExceeded, err)
	case ctx.Err() == nil:
		return v.c.unavailable(err)
	case errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx)):
		return v.interrupted(contextError(ctx), time.Since(began))
	}
	return v.interrupted(fmt.Errorf("%w; last attempt: %v", contextError(ctx), err), time.Since(began))
}

// waitConnected waits until the groups are known, subject to the response timeout.
func (v *clusterView) waitConnected(ctx context.Context) error {
	if v.router.Connected() {
		return nil
	}
	ctx, timer := v.c.startResponseTimer(ctx, nil)
	defer timer.stop()
	return v.read(ctx, func(context.Context) error { return nil })
}

// read is like clusterView.read for a request to g, and applies the response timeout.
func (g *group) read(ctx context.Context, fn func(context.Context) error) error {
	ctx, timer := g.c.startResponseTimer(ctx, g)
	defer timer.stop()
	return g.view.read(ctx, fn)
}

// withGroupOf calls fn with the key's group, once that is known. It starts again if the view is
// superseded.
func (c *Coordinator) withGroupOf(ctx context.Context, key string, fn func(*group) error) error {
	return c.inView(func(v *clusterView) error {
		if err := v.waitConnected(ctx); err != nil {
			return err
		}
		return fn(v.groupOf(key))
	})
}
