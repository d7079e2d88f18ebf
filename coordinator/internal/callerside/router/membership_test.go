package router

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

type nodes = []sm.NodeID

// rebuild replaces the members with those of c.
func (f *fixture) rebuild(c *protocoltest.Cluster) {
	f.Cluster, f.batch = c, 0
	f.restart(slices.Collect(maps.Keys(c.Hosts))...)
}

// update publishes a new version of the cluster.
func (f *fixture) update(change func(*protocol.Cluster)) {
	c := &f.Config
	c.Members, c.Placement = maps.Clone(c.Members), slices.Clone(c.Placement)
	c.Version++
	change(c)
	for _, s := range f.servers {
		s.SetCluster(*c)
	}
	if f.router != nil && f.self.Node != 0 {
		f.router.setLocal(protocol.Local{Replicas: f.router.local.Load().replicas, Cluster: *c})
	}
	sleep(0)
}

// place moves all groups.
func (f *fixture) place(stable nodes, changing ...sm.NodeID) {
	f.update(func(c *protocol.Cluster) {
		c.Placement = slices.Repeat([]protocol.Placement{{Stable: stable, Changing: changing}}, c.Groups)
	})
}

func TestRouter_MemberMovesDuringDial(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("n1:1")
		f.network.Isolate("old:1")
		f.update(func(c *protocol.Cluster) { c.Members[2] = "old:1" })
		_, err := f.router.connect(f.within(election), 2)
		f.is(err, context.DeadlineExceeded)
		f.update(func(c *protocol.Cluster) { c.Members[2] = protocoltest.Address(2) })
		_, err = f.router.connect(f.within(election), 2)
		f.is(err, nil)
	})
}

func TestRouter_FollowsHigherGenerationAtOnce(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("all:1")
		f.serving()
		f.holdsLease.Store(true)
		for generation := range uint64(3) {
			other := protocoltest.NewCluster(generation)
			other.Config.ID = 99
			if generation > 1 {
				other.Config.Origin++ // it was not recovered from this cluster
			}
			f.rebuild(other)
			if next := f.router.Next(f.within(time.Minute), f.newSink); next != nil {
				next.Close()
				f.Fatalf("moved from generation 1 to generation %d", generation)
			}
			equal(f, "available", f.route().Status().Available, false)
			equal(f, "members and seeds", len(f.router.Peers()), 6)
			for _, p := range f.router.Peers() {
				f.is(p.Err, protocol.ErrClusterChanged)
			}
		}
		f.rebuild(protocoltest.NewSizedCluster(2, 3, 5))
		next := f.router.Next(f.within(2*election), f.newSink)
		f.router.Close()
		f.router = next
		f.serving()
		equal(f, "groups", len(next.routes), 5)
	})
}

func TestRouter_FollowsRebuiltClusterAfterTTL(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("all:1")
		f.serving()
		f.rebuild(protocoltest.NewCluster(0))
		f.lagAll(time.Hour)
		equal(f, "successor without a quorum", f.router.Next(f.within(time.Minute), f.newSink), nil)
		f.lagAll(0)
		equal(f, "successor within the TTL", f.router.Next(f.within(ttl-election), f.newSink), nil)
		next := f.router.Next(f.within(ttl), f.newSink)
		f.router.Close()
		f.router = next
		f.serving()
	})
}

func TestRoute_LeavesChangingReplicaAtOnce(t *testing.T) {
	runBoth(t, func(f *fixture) {
		resends := f.sinks[0].resends.Load()
		f.place(nodes{2}, 1, 3)
		equal(f, "member", f.serving(), 2)
		equal(f, "resends", f.sinks[0].resends.Load(), resends+1)
		sleep(maxDeferral * election) // the idle routes follow
		f.wantQuiet()

		f.place(nodes{1, 2, 3})
		sleep(election / 10)
		equal(f, "member", f.serving(), 1)
		f.wantQuiet()
	})
}

func TestRoute_ChangingReplicaIsLastResort(t *testing.T) {
	runBoth(t, func(f *fixture) {
		f.kill(2, 3)
		f.SetLeader(2) // preferred, but unreachable from this process
		f.place(nodes{2, 3}, 1)
		sleep(time.Minute)
		equal(f, "member", f.serving(), 1)
		f.restart(3)
		sleep(20 * election)
		equal(f, "member", f.serving(), 3)
	})
}

func TestRoute_MemberWithoutReplica(t *testing.T) {
	run(t, func(f *fixture) {
		f.self.Client, f.self.Node = "", 1
		f.place(nodes{2})
		f.start()
		equal(f, "member", f.serving(), 2)
		f.wantQuiet()

		f.update(func(c *protocol.Cluster) { delete(c.Members, 1) })
		f.place(nodes{3})
		equal(f, "member after removal", f.serving(), 3)
		equal(f, "local requests", f.Hosts[1].Reads.Load()+f.Hosts[1].Proposals.Load(), 0)
	})
}

func TestRoute_ReturnsToRestartedLocalReplicas(t *testing.T) {
	run(t, func(f *fixture) {
		f.self = transport.Identity{Cluster: protocoltest.ClusterName, Node: 1}
		f.start("n1:1")
		f.SetLeader(2) // otherwise the route would keep trying node 1 because it leads
		type otherReplicas struct{ protocol.LocalReplicas }
		stopped := make(chan struct{})
		close(stopped)
		f.router.setLocal(protocol.Local{Replicas: otherReplicas{f.Hosts[1]}, Done: stopped, Cluster: f.Config})
		f.retry()
		sleep(time.Minute)
		equal(f, "local", f.route().Local(), false)

		f.router.setLocal(protocol.Local{Replicas: f.Hosts[1], Cluster: f.Config})
		sleep(election)
		equal(f, "local", f.route().Local(), true)
	})
}

func TestRoute_ReportsLeaderOfMemberInUseAndOfLocalReplica(t *testing.T) {
	run(t, func(f *fixture) {
		f.self.Client, f.self.Node = "", 1
		f.SetLeader(2)
		f.place(nodes{1, 2})
		f.start()
		f.Hosts[1].SetLag(time.Hour)
		f.Hosts[1].ReportLeader(protocol.LeaderInfo{Term: 2})
		sleep(election)
		equal(f, "member", f.serving(), 2)
		equal(f, "leader", f.route().Status().Leader, 2)

		resends := f.sinks[0].resends.Load()
		f.Hosts[1].ReportLeader(protocol.LeaderInfo{Leader: 3, Term: 3})
		sleep(0)
		equal(f, "leader after a report of the local replica", f.route().Status().Leader, 3)
		equal(f, "resends", f.sinks[0].resends.Load(), resends)
	})
}

// The old process is cut off from the cluster, but not from this client.
func TestRouter_DropsReplacedProcess(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("n2:1")
		f.keepBusy()
		sleep(election)
		equal(f, "member", f.serving(), 1)
		old := f.servers[1]
		delete(f.servers, 1)
		f.update(func(c *protocol.Cluster) { c.Stores = map[sm.NodeID]string{1: "new"} })
		sleep(time.Minute)
		equal(f, "clients of the old process", old.Clients(), 0)
		f.restart(1)
		sleep(20 * election)
		equal(f, "member", f.serving(), 1)
	})
}

func TestRouter_LearnsAddressWithinVersion(t *testing.T) {
	run(t, func(f *fixture) {
		f.Config.Members[1] = "old:1"
		f.start("n2:1")
		f.keepBusy()
		f.update(func(c *protocol.Cluster) { c.Version, c.Members[1] = 1, protocoltest.Address(1) })
		sleep(election)
		equal(f, "member", f.serving(), 1)
	})
}

func TestRouter_IdleClientOutlivesItsSeeds(t *testing.T) {
	run(t, func(f *fixture) {
		f.update(func(c *protocol.Cluster) { c.Members = map[sm.NodeID]string{1: "n1:1"} })
		f.place(nodes{1})
		f.start("n1:1")
		for id := sm.NodeID(2); id <= 3; id++ {
			f.update(func(c *protocol.Cluster) { c.Members[id] = protocoltest.Address(id) })
			f.place(nodes{id}, id-1)
			sleep(maxDeferral * election)
			f.place(nodes{id})
			f.update(func(c *protocol.Cluster) { delete(c.Members, id-1) })
			equal(f, "connections", f.streams.Load(), 1)
			f.kill(id - 1)
		}
		equal(f, "member", f.serving(), 3)
		equal(f, "peers", len(f.router.Peers()), 1)
	})
}

func TestRouter_DialsOnlyNeededMembers(t *testing.T) {
	run(t, func(f *fixture) {
		f.rebuild(protocoltest.NewSizedCluster(1, 64, protocol.MaxGroups))
		f.start("n20:1")
		sleep(time.Minute)
		equal(f, "dials for the seed and group 1", f.dials.Load(), 2)

		rt := f.router.routes[30-1]
		rt.Propose(session.Send{})
		sleep(0)
		equal(f, "available on a replica", rt.Status().Available && rt.stable(rt.Status().Via), true)
		equal(f, "resends", f.sinks[30-1].resends.Load(), 1)
		sleep(time.Minute)
		equal(f, "dials", f.dials.Load(), 3)
	})
}

func TestRouter_StaleAdminSkipsFrozenMembers(t *testing.T) {
	run(t, func(f *fixture) {
		f.lagAll(time.Hour)
		f.start("n1:1")
		_, err := f.router.Admin(f.within(2*election), protocol.AdminRequest{})
		f.is(err, context.DeadlineExceeded)
		f.freeze(1)
		f.freeze(2)
		for range 8 { // the order is random
			_, err = f.router.Admin(f.within(election), protocol.AdminRequest{Stale: true})
			f.is(err, nil)
		}
		sleep(protocol.ResponseTimeout(election)) // the server finishes the first request for other callers
	})
}

// A member must keep running, so that its replicas can be repaired.
func TestRouter_MemberRestartsSessionsAfterLostEntries(t *testing.T) {
	run(t, func(f *fixture) {
		f.self = transport.Identity{Cluster: protocoltest.ClusterName, Node: 1}
		f.start()
		f.serving()
		stale := f.Hosts[1]
		f.rebuild(protocoltest.NewCluster(1))
		stale.SetLag(time.Hour)
		f.retry()
		next := f.router.Next(f.within(time.Minute), f.newSink)
		equal(f, "has a successor", next != nil, true)
		equal(f, "same owner", next.routes[0].Owner() == f.route().Owner(), false)
		f.router.Close()
		f.router = next
		sleep(time.Minute)
		equal(f, "uses the stale replica", f.serving() == 1, false)
	})
}
