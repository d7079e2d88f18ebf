package raftnode

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftpb"
	lnivfs "github.com/lni/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/statemachine"
)

// setReplicas passes a catalog with the given replicas of group 1 to the running nodes.
func (c *cluster) setReplicas(replicas []catalog.Replica) {
	next := *c.catalog
	next.Version++
	next.Groups = slices.Clone(next.Groups)
	next.Groups[0].Replicas = replicas
	c.catalog = &next
	for _, p := range c.running() {
		require.NoError(c.t, p.node.Update(c.catalog))
	}
}

// replicasExcept returns the replicas of group 1 on other nodes than p.
func (c *cluster) replicasExcept(p *peer) []catalog.Replica {
	return slices.DeleteFunc(slices.Clone(c.catalog.Groups[0].Replicas), func(r catalog.Replica) bool { return r.ID.Node() == p.id })
}

// assign gives p a new replica of group 1 in the catalog, in place of any other.
func (c *cluster) assign(p *peer) catalog.ReplicaID {
	id := catalog.ReplicaID((c.catalog.Version+1)<<32 | uint64(p.id))
	c.setReplicas(append(c.replicasExcept(p), catalog.Replica{ID: id, Store: directory(p.id)}))
	return id
}

func (p *peer) membership() (m catalog.Membership) {
	eventually(p.cluster.t, "membership", func() bool {
		var err error
		m, err = p.node.Membership(context.Background(), 1)
		return err == nil
	})
	return m
}

func (p *peer) tryStep(action catalog.Action, id catalog.ReplicaID, index uint64) error {
	return p.node.Reconfigure(context.Background(), 1, catalog.Step{Action: action, Replica: id}, index)
}

// step performs a membership change. p may be a follower that has applied the previous change
// before its leader has. The leader would then drop this one without a response, so step
// first lets all replicas apply what is committed.
func (p *peer) step(action catalog.Action, id catalog.ReplicaID) {
	p.cluster.t.Helper()
	synctest.Wait()
	require.NoError(p.cluster.t, p.tryStep(action, id, p.membership().Index))
}

func (p *peer) addLearner(on *peer) catalog.ReplicaID {
	id := p.cluster.assign(on)
	p.step(catalog.AddLearner, id)
	return id
}

// promote promotes a learner and records that in the catalog.
func (p *peer) promote(id catalog.ReplicaID) {
	p.step(catalog.Promote, id)
	c := p.cluster
	c.setReplicas(append(c.replicasExcept(c.peers[id.Node()]), catalog.Replica{ID: id, Store: directory(id.Node()), Voter: true}))
}

func (p *peer) restart() {
	p.stop()
	require.NoError(p.cluster.t, p.start())
}

// requireDeleted checks that neither the log nor a snapshot of a replica remains.
func (p *peer) requireDeleted(id catalog.ReplicaID) {
	require.False(p.cluster.t, p.node.engine.host.HasNodeInfo(1, uint64(id)))
	snapshots, err := filepath.Glob(filepath.Join(p.logDir(), fmt.Sprintf("*/snapshot-1-%d/snapshot-*", uint64(id))))
	require.NoError(p.cluster.t, err)
	require.Empty(p.cluster.t, snapshots)
}

func TestMembership_Grow(t *testing.T) {
	for name, snapshot := range map[string]bool{"from the log": false, "from a snapshot": true} {
		simulate(t, name, func(t *testing.T) {
			c := start(t, 3, withVoters(1), shortLog())
			first := c.first()
			lease := first.acquire(1, "key", time.Hour)
			if snapshot {
				first.compactLog()
			}
			for _, p := range c.running(first) {
				require.False(t, p.node.HasReplica(1))
				id := first.addLearner(p)
				require.Equal(t, first.read(1), p.read(1))
				require.Equal(t, snapshot, p.node.Stats(1).SnapshotsInstalled > 0)
				p.restart()
				require.True(t, p.holds(lease))
				if snapshot && p.id == 3 {
					p.stop() // it learns of its promotion from another snapshot
				}
				first.promote(id)
			}
			if snapshot {
				first.compactLog()
			}
			for _, p := range []*peer{c.peers[2], c.peers[3]} {
				p.restart()
				require.Equal(t, first.read(1), p.read(1))
			}
			c.transfer(1, first)
			first.step(catalog.StepDown, 1)
			first.stop()
			c.transfer(1, c.other(c.leader(1))) // both promoted replicas can lead
			require.True(t, c.first().holds(lease))
		})
	}
}

func TestMembership_SoleVoterWithBlockedDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var blocked atomic.Bool
		resume := make(chan struct{})
		unblock := sync.OnceFunc(func() { close(resume) })
		defer unblock()
		disk := errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(errorfs.Op) error {
			if blocked.Load() {
				<-resume
			}
			return nil
		}))
		c := start(t, 2, withVoters(1), withConfig(func(cfg *Config) {
			if cfg.Node == 1 {
				cfg.LogFS = disk
			}
		}))
		voter, learner := c.peers[1], c.peers[2]
		voter.addLearner(learner)
		learner.read(1)
		applied := learner.node.Stats(1).AppliedIndex

		blocked.Store(true)
		voter.node.Propose(1, voter.encode(1), election, func(error) {})
		time.Sleep(election)
		_, last := learner.node.replica(1).raftLog.GetRange()
		require.EqualValues(t, applied+1, last)
		require.Equal(t, applied, learner.node.Stats(1).AppliedIndex, "applied an entry that the voter can lose")
		unblock()
		learner.read(1)
		require.Equal(t, applied+1, learner.node.Stats(1).AppliedIndex)
	})
}

func TestClampCommit(t *testing.T) {
	for name, test := range map[string]struct {
		from, logTerm, commit, wantCommit uint64
		wantEntries                       int
	}{
		"several voters":           {1, 4, 9, 9, 3},
		"sole voter":               {1, 5, 12, 10, 3},
		"sole voter in a new term": {1, 4, 12, 10, 1},
		"deleted sender":           {7<<32 | 1, 5, 9, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			m := raftpb.Message{
				Type: raftpb.Replicate, ShardID: 1, From: test.from, To: 2<<32 | 2, Term: 5, Commit: test.commit,
				LogIndex: 9, LogTerm: test.logTerm, Entries: []raftpb.Entry{{Index: 10}, {Index: 11}, {Index: 12}},
			}
			newTestRules(Config{}, idleGroups(1)).clampCommit(&m)
			require.Equal(t, test.wantCommit, m.Commit)
			require.Len(t, m.Entries, test.wantEntries)
		})
	}
}

func TestReconfigure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := start(t, 1).first()
		const old, replacement, absent = 2<<32 | 2, 3<<32 | 2, 4<<32 | 3
		stale := p.membership().Index
		p.step(catalog.AddLearner, old)
		p.step(catalog.AddLearner, replacement) // on the same node
		p.step(catalog.Remove, absent)
		m := p.membership()
		require.Equal(t, catalog.Membership{
			Index: m.Index, Voters: []catalog.ReplicaID{1}, Learners: []catalog.ReplicaID{old, replacement}, Removed: []catalog.ReplicaID{absent},
		}, m)
		require.Greater(t, uint64(p.node.Stats(1).AppliedIndex), m.Index, "a later entry must sync the commit index")

		require.ErrorIs(t, p.tryStep(catalog.AddLearner, absent, m.Index), dragonboat.ErrRejected)
		for _, action := range []catalog.Action{catalog.AddLearner, catalog.Promote, catalog.Remove} {
			require.ErrorIs(t, p.tryStep(action, 5<<32|4, stale), dragonboat.ErrRejected, action)
		}
		require.ErrorIs(t, p.tryStep(catalog.StepDown, 1, m.Index), ErrNotReady)
		require.Equal(t, m, p.membership())
	})
}

func TestReconfigure_InterruptedByClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 2)
		leader := c.leader(1)
		index := leader.membership().Index
		c.other(leader).stop()
		done := make(chan error, 1)
		go func() { done <- leader.tryStep(catalog.AddLearner, 2<<32|3, index) }()
		synctest.Wait()
		require.NoError(t, leader.node.Close())
		require.ErrorIs(t, <-done, dragonboat.ErrCanceled)
		require.ErrorIs(t, leader.node.Update(c.catalog), ErrClosed)
	})
}

func TestMembership_LateInitialVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 4, withVoters(3))
		require.NoError(t, errors.Join(c.peers[1].start(), c.peers[2].start(), c.peers[4].start()))
		first, late := c.peers[1], c.peers[3]
		first.promote(first.addLearner(c.peers[4]))
		require.NoError(t, late.start())
		require.Equal(t, first.membership(), late.membership())
		require.Equal(t, first.read(1), late.read(1))
	})
}

// A learner that missed the leader's first message needs a heartbeat to catch up.
func TestMembership_LateLearner(t *testing.T) {
	for name, reading := range map[string]bool{"idle group": false, "continuous reads": true} {
		simulate(t, name, func(t *testing.T) {
			c := start(t, 3, withVoters(2))
			learner := c.peers[3]
			learner.stop()
			leader := c.leader(1)
			leader.addLearner(learner)
			c.network.Partition(c.address(1), c.address(3))
			c.network.Partition(c.address(2), c.address(3))
			require.NoError(t, learner.start())
			time.Sleep(3 * election)
			c.network.HealAll()
			c.delay(election / 20)
			eventually(t, "catch-up", func() bool {
				if reading {
					leader.node.engine.sendHeartbeats(leader.node.replica(1))
				}
				return learner.node.Stats(1).AppliedIndex > 0
			})
		})
	}
}

func TestUpdate_DeletesReplica(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, voter, p *peer, id catalog.ReplicaID){
		"running":  func(*testing.T, *peer, *peer, catalog.ReplicaID) {},
		"starting": func(_ *testing.T, _, p *peer, _ catalog.ReplicaID) { p.restart() },
		"applied its removal": func(t *testing.T, voter, p *peer, id catalog.ReplicaID) {
			voter.promote(id) // the leader then sends the commit index at once
			voter.step(catalog.Remove, id)
			p.awaitLeader(0)
			p.restart()
			eventually(t, "replay of the removal", func() bool {
				_, running := p.node.Report(1)
				return !running
			})
		},
		"crashed before deleting the log": func(t *testing.T, _, p *peer, id catalog.ReplicaID) {
			p.stop()
			p.cluster.setReplicas(p.cluster.replicasExcept(p))
			require.NoError(t, p.start())
		},
	} {
		simulate(t, name, func(t *testing.T) {
			c := start(t, 2, withVoters(1))
			voter, p := c.peers[1], c.peers[2]
			voter.send(1)
			id := voter.addLearner(p)
			p.read(1)
			prepare(t, voter, p, id)
			subscriber := newRecorder()
			defer p.node.Subscribe(1, voter.owner(), subscriber)()
			c.setReplicas(c.replicasExcept(p))
			p.requireDeleted(id)
			require.False(t, p.node.HasReplica(1))
			subscriber.await(t, "loss of the leader", func() bool { return subscriber.leaders[len(subscriber.leaders)-1].Leader == 0 })

			// The subscription continues on the next replica.
			voter.addLearner(p)
			voter.send(1)
			subscriber.awaitEvent(t, statemachine.Applied{Session: voter.sessions[0], Number: 2})
			require.Equal(t, voter.read(1), p.read(1))
		})
	}
}

func TestUpdate_DuringSnapshot(t *testing.T) {
	for name, node := range map[string]statemachine.NodeID{"sender": 1, "receiver": 2} {
		simulate(t, name, func(t *testing.T) {
			disk := newSlowSnapshots()
			defer disk.unblock()
			c := start(t, 2, withVoters(1), shortLog(), withConfig(func(cfg *Config) {
				if cfg.Node == 2 {
					cfg.FS = lnivfs.Wrap(disk, noFaults{})
				}
			}))
			c.first().compactLog()
			c.first().addLearner(c.peers[2])
			<-disk.begun
			p := c.peers[node]
			id := p.node.replica(1).id
			go disk.unblock()
			c.assign(p)
			p.requireDeleted(id)
			time.Sleep(election)
			require.Zero(t, p.node.Stats(1).AppliedIndex, "the new replica must not receive the snapshot")
		})
	}
}

func TestOpen_ReplicaStartsEmptyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 2, withVoters(1))
		voter, p, old := c.peers[1], c.peers[2], c.catalog
		voter.promote(voter.addLearner(p))
		p.stop()
		c.change = func(cfg *Config) { cfg.Catalog = old }
		require.ErrorIs(t, p.start(), ErrRolledBack, "an old catalog must not delete a newer replica")

		c.change = func(cfg *Config) { cfg.Started = 1 }
		for p, want := range map[*peer]error{voter: raftdir.ErrCorrupt, p: ErrRolledBack} {
			p.stop()
			require.NoError(t, os.RemoveAll(filepath.Join(p.raftDir(), "replicas")))
			require.ErrorIs(t, p.start(), want)
		}
	})
}

func TestNode_DetectsRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3)
		leader := c.leader(1)
		p, backup := c.other(leader), t.TempDir()
		p.send(1)
		p.stop()
		require.NoError(t, os.CopyFS(backup, os.DirFS(p.dir())))
		require.NoError(t, p.start())
		p.send(1)
		p.stop()
		require.NoError(t, errors.Join(os.RemoveAll(p.dir()), os.Rename(backup, p.dir())))

		reported := make(chan error, 1)
		c.change = func(cfg *Config) { cfg.OnRollback = func(err error) { reported <- err } }
		require.NoError(t, p.start())
		eventually(t, "rollback", func() bool { return len(reported) > 0 })
		require.ErrorIs(t, <-reported, ErrRolledBack)

		leader.stop()
		time.Sleep(10 * election)
		require.Zero(t, c.other(p).node.Leader(1).Leader, "the node must not vote")
	})
}
