package host

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

func TestAccepts(t *testing.T) {
	type cat = catalog.Catalog
	member, empty := datadir.State{Catalog: &cat{ID: 1, Version: 5}}, datadir.State{Node: 1, Store: "a"}
	for name, tc := range map[string]struct {
		state   datadir.State
		offered cat
		want    bool
	}{
		"newer version":     {member, cat{ID: 1, Version: 6}, true},
		"same version":      {member, cat{ID: 1, Version: 5}, false},
		"other group count": {member, cat{ID: 1, Version: 6, Groups: make([]catalog.Group, 1)}, false},
		"other cluster":     {member, cat{ID: 2, Version: 6, Created: 1}, false},
		"running cluster":   {empty, cat{ID: 1, Version: 1}, true},
	} {
		require.Equal(t, tc.want, accepts(tc.state, &tc.offered), name)
	}
}

func TestBootstrap_NeedsAllMembers(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2)
		time.Sleep(5 * election)
		for _, n := range cl.nodes {
			require.ErrorContains(t, n.Health().MemberErr, "no answer from node-3:1")
			require.Nil(t, n.in().raft.node())
			cl.requireIdle(n)
		}
		cl.start(3)
		cl.waitReady(1, 2, 3)
		time.Sleep(election)
		cl.requireIdle(cl.nodes[1])

		cl.stop(1, 2, 3)
		cl.start(1, 2) // a majority is enough after the bootstrap
		cl.waitReady(1, 2)

		// One remaining directory prevents a second bootstrap.
		cl.wipe(1, 2)
		cl.start(1, 2, 3)
		time.Sleep(5 * election)
		for _, id := range []nodeID{1, 2} {
			require.ErrorContains(t, cl.nodes[id].Health().MemberErr, "palisadectl help recover")
			require.Contains(t, cl.nodes[3].Membership().Members[id-1].Problem, "palisadectl help recover")
			require.False(t, cl.nodes[id].HasReplica(1))
		}
		require.Zero(t, cl.nodes[3].Status(1).Leader)
		cl.requireIdle(cl.nodes[1])
	})
}

// Close interrupts the bootstrap at each of its stages, and the next start resumes it.
func TestBootstrap_SurvivesClose(t *testing.T) {
	for _, victim := range []nodeID{1, 3} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			cl.start(1, 2, 3)
			for _, reached := range []func(datadir.State) bool{
				func(datadir.State) bool { return true },
				func(s datadir.State) bool { return s.Catalog != nil },
				func(s datadir.State) bool { return s.Started > 0 },
			} {
				n := cl.nodes[victim]
				for changed := n.in().loops.changed.Next(); !reached(n.in().id.State()); changed = n.in().loops.changed.Next() {
					<-changed
				}
				cl.stop(victim)
				require.NoError(t, n.failure())
				cl.start(victim)
			}
			cl.waitReady(1, 2, 3)
		})
	}
}

// Nodes 1 to 3 of five lose their disks and restart with seeds that list only each other.
func TestBootstrap_SecondClusterNeverMixes(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3, 4, 5)
		cl.resize(1, 5)
		cl.waitReady(4, 5)
		old := cl.nodes[4].in().id.State().Catalog.ID
		cl.stop(4, 5)
		cl.wipe(1, 2, 3)

		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.start(4, 5)
		time.Sleep(5 * election)
		cl.waitReady(1, 2, 3)
		for id, n := range cl.nodes {
			require.NoError(t, n.failure())
			require.Equal(t, id > 3, n.in().id.State().Catalog.ID == old, "node %d", id)
			if id > 3 {
				require.Zero(t, n.Status(1).Leader)
				require.ErrorContains(t, n.Health().Peers[0].Err, "cluster ID is "+old.String())
			}
		}
	})
}

// Node 5 is down while every other member is replaced.
func TestCatchUp_AfterReplacements(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1, 2, 3, 4, 5}
		cl.start(cl.peers...)
		cl.waitReady(cl.peers...)
		cl.stop(5)
		for _, id := range cl.peers[:4] {
			cl.wipe(id)
			cl.start(id)
			cl.waitReplaced(id)
		}
		cl.waitReady(3, 4)
		cl.stop(1, 2) // the quorum needs node 5
		cl.start(5)
		cl.waitReady(3, 4, 5)
	})
}

// Node 3 is down while all members that it knows are removed.
func TestCatchUp_AfterTurnover(t *testing.T) {
	for _, removed := range []bool{false, true} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			cl.start(1, 2, 3, 4)
			cl.waitReady(3)
			cl.commitChange(1, catalog.Change{Op: catalog.OpDisableRepair})
			cl.stop(3)
			cl.removeMembers(2, 1)
			cl.stop(1)
			cl.start(5)
			cl.removeMembers(4, 2)
			cl.stop(2)
			if !removed {
				cl.waitReady(4, 5)
				cl.stop(5) // the quorum needs node 3
				cl.start(3)
				cl.waitReady(3, 4)
				return
			}
			// No member dials node 3 now, so it must use its new seeds.
			cl.peers = []nodeID{4, 5}
			cl.start(6)
			cl.removeMembers(4, 3)
			time.Sleep(election)
			cl.start(3)
			cl.waitFor(func() bool { return cl.nodes[3].Health().Spare })
		})
	}
}

func TestMachineVersion_RisesAfterRollingUpgrade(t *testing.T) {
	const oldVersion = statemachine.CurrentVersion
	const newVersion = oldVersion + 1 // exists only in tests
	withCluster(t, func(t *testing.T, cl *cluster) {
		groupVersion := func(id nodeID) (version statemachine.Version) {
			require.NoError(t, cl.nodes[id].in().raft.node().View(1, func(m *statemachine.Machine) { version = m.Meta().Version }))
			return version
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)

		cl.configure = func(cfg *Config) { cfg.Env.MachineVersion = newVersion }
		for _, id := range []nodeID{1, 2, 3} {
			time.Sleep(10 * election)
			require.Equal(t, oldVersion, groupVersion(id), "node %d still runs the old binary", id)
			cl.stop(id)
			cl.start(id)
			cl.waitReady(id)
		}
		cl.waitFor(func() bool {
			return groupVersion(1) == newVersion && groupVersion(2) == newVersion && groupVersion(3) == newVersion
		})

		cl.stop(1)
		cl.start(1)
		cl.waitReady(1)
		require.Equal(t, newVersion, groupVersion(1))

		cl.stop(1)
		cl.configure = nil
		require.ErrorIs(t, cl.open(1), datadir.ErrFormat)
	})
}

func TestMachineVersion_RefusesOldBinary(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1)
		upgraded := *cl.nodes[1].in().id.State().Catalog
		upgraded.MachineVersion = statemachine.CurrentVersion + 1
		cl.stop(1, 2, 3)

		cl.start(4)
		n := cl.nodes[4]
		n.in().catalogs.inbox.offer(&upgraded)
		time.Sleep(election)
		require.ErrorIs(t, n.failure(), datadir.ErrFormat)
		require.Nil(t, n.in().raft.node())
		cl.stop(4)
		require.ErrorIs(t, cl.open(4), datadir.ErrFormat)
	})
}

// A replica that started empty a second time could vote twice in a term.
func TestStart_DetectsLostLog(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3, 4)
		cl.resize(1, 4)
		cl.waitReady(3, 4)

		// The leader adds a replica once it is reported, so the marker must come first.
		n := cl.nodes[4]
		started := n.in().id.State().Started
		for want, marker := range []uint64{started - 1, started} {
			require.NoError(t, n.in().id.Update(func(s *datadir.State) bool {
				s.Started = marker
				return true
			}))
			n.in().publisher.publish()
			require.Len(t, n.in().gate.Reports()[4].Replicas, want)
		}

		for _, id := range []nodeID{3, 4} {
			cl.stop(id)
			require.NoError(t, os.RemoveAll(filepath.Join(cl.store(id), datadir.RaftDir)))
			cl.start(id)
			require.Equal(t, datadir.Corrupt, cl.nodes[id].in().id.State().Discarded)
		}
	})
}

// The log store is intact here, so only the start marker shows that a replica's log is missing.
func TestStart_DetectsLogStoreOfOtherNode(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		logStore := func(id nodeID) string {
			paths, err := filepath.Glob(filepath.Join(cl.store(id), datadir.RaftDir, "replicas", "*", raftlog.DirName))
			require.NoError(t, err)
			require.Len(t, paths, 1)
			return paths[0]
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.stop(2, 3)
		replaced := logStore(3)
		require.NoError(t, os.RemoveAll(replaced))
		require.NoError(t, os.CopyFS(replaced, os.DirFS(logStore(2))))

		cl.start(2, 3)
		cl.waitReady(3)
		require.Equal(t, datadir.Corrupt, cl.nodes[3].in().id.State().Discarded)
	})
}

// A restored copy must not vote after another restart, when no peer can detect it.
func TestRollback_MarkerSurvivesRestart(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.stop(3)
		backup := t.TempDir()
		require.NoError(t, os.CopyFS(backup, os.DirFS(cl.dir(3))))
		cl.start(3)
		cl.waitReady(3)
		cl.wipe(3)
		require.NoError(t, os.CopyFS(cl.dir(3), os.DirFS(backup)))
		cl.start(3)
		cl.waitFor(func() bool { return errors.Is(cl.nodes[3].Health().MemberErr, protocol.ErrRolledBack) })
		require.NoError(t, cl.nodes[3].failure())

		cl.stop(3)
		cl.start(3)
		require.False(t, cl.nodes[3].HasReplica(1))
		require.ErrorIs(t, cl.nodes[3].Health().MemberErr, protocol.ErrRolledBack)
		cl.waitReplaced(3)
		cl.stop(2)
		cl.waitReady(1, 3)
	})
}

// The copy elects itself, so no leader's heartbeat can expose it.
func TestRollback_FormerSoleVoter(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1, 2, 3)
		cl.waitReady(1)
		synctest.Wait()
		backup := t.TempDir()
		require.NoError(t, os.CopyFS(backup, os.DirFS(cl.dir(1))))
		cl.resize(1, 3)
		time.Sleep(election)
		cl.stop(2, 3)
		cl.wipe(1)
		require.NoError(t, os.CopyFS(cl.dir(1), os.DirFS(backup)))
		cl.start(1)
		cl.waitReady(1)
		cl.start(2, 3)
		cl.waitReady(2, 3)
		require.ErrorIs(t, cl.nodes[1].failure(), protocol.ErrRolledBack)

		cl.stop(1)
		cl.start(1)
		cl.waitReplaced(1)
		cl.waitReady(1)
	})
}

// The members are lost and started empty while a spare of the old cluster is cut off.
func TestSpare_FollowsRebuiltCluster(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(4)
		cl.waitCaughtUp(4)
		cl.network.Isolate(address(4))
		cl.wipe(1, 2, 3)
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.network.HealAll()
		follows := func() bool { return cl.nodes[4].Membership().ID == cl.nodes[1].Membership().ID }
		time.Sleep(catalog.RetireAfter / 2)
		require.False(t, follows(), "its own cluster may only be unreachable")
		cl.waitFor(follows)
	})
}

func TestRemove_ClosesRelayConnections(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3, 4)
		cl.waitReady(1, 2, 3)
		conn, err := remote.Dial(t.Context(), cl.nodes[1].cfg.Endpoint, address(3), wire.Secret{}, "")
		require.NoError(t, err)
		go conn.Run(nil, func(protocol.Cluster) {})
		cl.removeMembers(1, 3)
		cl.waitFor(func() bool { return conn.Err() != nil })
	})
}

func TestRetire_MemberRejoinsWholeCluster(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		n := cl.nodes[1]
		old := n.in()
		old.retire(catalog.Decision{Retire: catalog.CauseLost})
		cl.waitFor(func() bool { return n.in() != old })
		cl.waitReplaced(1)
		require.Equal(t, old.Membership().ID, n.Membership().ID)
	})
}

func TestSeedsClient_AsksUnlistedMembers(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		cl.stop(1)
		cl.peers = []nodeID{1}
		cl.start(1)
		require.Len(t, cl.nodes[1].SeedsClient().Round(t.Context(), seeds.Question{}).Processes(), 3)
	})
}

// A new checkpoint includes the time since the previous one, which must not be added again.
func TestWaited_CountsFromLatestCheckpoint(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1)
		cl.waitReady(1)
		time.Sleep(10 * time.Second)
		a := cl.nodes[1].in().administrator
		require.GreaterOrEqual(t, a.waited(&catalog.Catalog{}), 10*time.Second)
		require.Equal(t, 5*time.Second, a.waited(&catalog.Catalog{Waited: 5 * time.Second}))
	})
}
