package router

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// otherCluster is a cluster that has this process's cluster name, but another ID.
type otherCluster struct {
	id    catalog.ClusterID
	since time.Time // its first answer with a quorum since a route was last available; see Route.setAvailable
}

// shouldFollow reports whether the process should leave its cluster for the one at the other end of
// conn. It reads through conn, which the caller must then close.
//
// The other cluster must have a quorum. If it is a later generation of the process's cluster,
// that suffices. Otherwise its members may have been started empty after
// a loss of all disks, or by mistake beside a cluster that works:
//
//  1. A client's cluster has an election, so the client dials its seeds.
//  2. One of the addresses now belongs to a second cluster.
//  3. If the client followed that one, it would be granted keys that others hold in the first.
//
// So a client waits until its leases have ended, and the other cluster has answered with a quorum
// for one TTL in which no route to its own was available.
//
// A member follows its host instead, so that the two never disagree; see catalog.Decider. Only one
// whose replicas have stopped moves to a later generation by itself.
func (r *Router) shouldFollow(ctx context.Context, conn *remote.Conn) bool {
	recovered := conn.Cluster.Origin == r.cluster.Origin && conn.Cluster.Generation > r.cluster.Generation
	if recovered && r.runningLocal() == nil {
		return r.hasQuorum(ctx, conn)
	}
	if r.cfg.Local != nil || !r.hasQuorum(ctx, conn) {
		return false
	}
	if slices.ContainsFunc(r.routes, func(rt *Route) bool { return rt.available.Load() }) {
		return false
	}
	other := r.other.Load()
	if other == nil || other.id != conn.Cluster.ID {
		r.other.Store(&otherCluster{id: conn.Cluster.ID, since: time.Now()})
		return false
	}
	return time.Since(other.since) >= r.cfg.TTL && !r.cfg.HoldsLease()
}

// hasQuorum reports whether a member of another cluster completes a linearizable read.
func (r *Router) hasQuorum(ctx context.Context, conn *remote.Conn) bool {
	hosted := slices.IndexFunc(conn.Cluster.Placement, func(p protocol.Placement) bool { return slices.Contains(p.All(), conn.Node) })
	if hosted < 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, protocol.ResponseTimeout(conn.Cluster.ElectionTimeout))
	defer cancel()
	r.wg.Go(func() {
		conn.Run(func(statemachine.GroupID) protocol.Sink { return discard{} }, func(protocol.Cluster) {})
	})
	_, err := conn.Query(ctx, statemachine.GroupID(hosted+1), protocol.Query{Linearizable: true})
	return err == nil
}

// discard is the Sink of a connection that has attached no group.
type discard struct{}

func (discard) Applied(statemachine.Index, []statemachine.Event) {}
func (discard) Installed(statemachine.SessionState)              {}
func (discard) Leader(protocol.LeaderInfo)                       {}

// follow passes Next a new connection to the given cluster, and reports whether it could.
func (r *Router) follow(ctx context.Context, address string, id catalog.ClusterID) bool {
	conn, err := remote.Dial(ctx, r.cfg.Endpoint, address, r.cfg.Secret, r.cfg.Process.Instance)
	if err != nil {
		return false
	}
	if _, listed := conn.Cluster.Members[conn.Node]; listed && conn.Cluster.ID == id {
		select {
		case r.recovered <- func(next *Router) { _, _ = next.register(conn) }: // the first connection is always used
			return true
		case <-time.After(nextTimeout):
		case <-ctx.Done():
		}
	}
	conn.Close()
	return false
}

func (r *Router) otherClusterError(conn *remote.Conn) error {
	return fmt.Errorf("%w: %s is in cluster %v of generation %d, but this process uses cluster %v of generation %d",
		protocol.ErrClusterChanged, conn.Label(), conn.Cluster.ID, conn.Cluster.Generation, r.cluster.ID, r.cluster.Generation)
}
