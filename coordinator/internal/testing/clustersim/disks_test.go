package clustersim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
)

// This file has the faults that damage or exchange a member's data directory.

// backup is a copy of a running member's disk.
type backup struct {
	testcluster.Disk
	process *process // the process that was running
}

// copyDisk copies the disk of n. The caller must make sure that no other goroutine runs.
func (r *run) copyDisk(n *node, unsyncedPercent int) testcluster.Disk {
	image, err := n.Copy(unsyncedPercent)
	require.NoError(r.t, err)
	return image
}

// mount replaces the disk of a stopped member. The image cannot be used again.
func (r *run) mount(n *node, image testcluster.Disk) { require.NoError(r.t, n.Restore(image)) }

// wipe erases the disk of a stopped member.
func (r *run) wipe(n *node) { require.NoError(r.t, n.Wipe()) }

// takeBackups gives a backup to each member that has none.
func (r *run) takeBackups() {
	synctest.Wait() // see copyDisk
	for _, n := range r.members {
		if n.backup == nil && (len(r.members) > 1 || !r.avoids(soleMemberRestored)) {
			n.backup = &backup{r.copyDisk(n, afterKill), n.process}
		}
	}
}

// hostedGroups returns the groups in which a member has a voting replica.
func hostedGroups(status coordinator.Status) (groups []int) {
	for _, g := range status.Groups {
		if g.Hosted {
			groups = append(groups, g.Group)
		}
	}
	return groups
}

// startMisconfigured tries to start n with a binary or a setting that contradicts its data directory.
// Open must refuse, and must leave the directory usable.
func (r *run) startMisconfigured(n *node) effect {
	joined := n.process.Coordinator.Status().Member.Admitted
	r.crash(n, afterKill)
	if !joined {
		return affects(n) // the directory does not record its settings yet
	}
	r.healMachine(n)
	n.SetFaults(func(f *testcluster.Faults) { f.OldBinary = true })
	require.ErrorIs(r.t, r.tryStart(n), member.ErrDirectoryFormat, "start an old binary on %v", n)
	r.healMachine(n)
	mistakes := []func(*member.Config){
		func(cfg *member.Config) { cfg.Cluster = "other" },
	}
	if others := without(r.members, n); len(others) > 0 {
		other := workload.Pick(r.rng, others...)
		mistakes = append(mistakes, func(cfg *member.Config) { cfg.NodeID = other.id })
	}
	for _, mistake := range mistakes {
		var mismatch *member.MismatchError
		require.ErrorAs(r.t, r.tryStart(n, mistake), &mismatch, "misconfigured start of %v", n)
	}
	return affects(n)
}

// startAsOtherCluster starts n without its volume and without its peers, so that it forms a
// cluster of its own, with the same name, at a member's address. That cluster grants
// the keys of the real one, so no other process may use it. Then n gets its volume back.
func (r *run) startAsOtherCluster(n *node) effect {
	if len(r.members) == 1 {
		return skipped
	}
	if r.avoids(otherClusterFirst) {
		time.Sleep(r.ElectionTimeout)
	}
	r.crash(n, afterKill)
	volume := r.copyDisk(n, afterKill)
	r.wipe(n)
	require.NoError(r.t, r.tryStart(n, func(cfg *member.Config) {
		cfg.Peers = map[coordinator.NodeID]string{n.id: n.address}
		cfg.Join = false
		cfg.Replicas = 0
	}))
	r.otherClusters.Store(n.process.Coordinator.Status().ClusterID, true)
	if r.rng.IntN(2) == 0 {
		r.addToOtherCluster(n)
	} else {
		time.Sleep(r.outage())
		r.requireNoClientRequests(n)
	}
	r.crash(n, afterKill)
	r.mount(n, volume)
	return affects(n)
}

// addToOtherCluster repeats the mistake of an operator who finds n alone in its cluster, and
// adds a real member to it. n then meets the real cluster, and must yield to it.
func (r *run) addToOtherCluster(n *node) {
	c := n.process.Coordinator
	peer := workload.Pick(r.rng, without(r.members, n)...)
	want := peer.process.Coordinator.Status().ClusterID
	r.damaged = []*node{n}
	r.eventually(fmt.Sprint("supersede the other cluster on ", n), func(ctx context.Context) error {
		if c.Status().ClusterID == want {
			return nil
		}
		return errors.Join(errors.New("it is still there"), admin.AddMember(ctx, c, peer.id, peer.address))
	})
	r.reached.add("other clusters superseded", 1)
}

func (r *run) wipeMember(n *node) effect {
	if len(r.members) == 1 {
		return skipped
	}
	r.crash(n, afterPowerLoss)
	r.wipe(n)
	r.healMachine(n)
	if r.rng.IntN(2) == 0 && r.healthy {
		r.joinWithOldBinary(n)
	}
	r.start(n)
	return affects(n)
}

// joinWithOldBinary starts n, whose directory is empty, with a binary that cannot apply the
// cluster's commands. It must stop as soon as it learns of the cluster.
func (r *run) joinWithOldBinary(n *node) {
	n.SetFaults(func(f *testcluster.Faults) { f.OldBinary = true })
	r.start(n)
	wait.For(r.ctx, n.process.Coordinator.Done(), r.progressTimeout())
	require.ErrorIs(r.t, n.process.Coordinator.Status().Err, member.ErrDirectoryFormat, "the old binary on %v", n)
	r.reached.add("old binaries refused", 1)
	r.crash(n, afterKill)
	r.healMachine(n)
}

// restoreBackup starts n from its backup, which may predate a restart, a replacement or a
// recovery. The node must either catch up or say that it cannot take part. In the second
// case, restoreBackup follows the advice in the error.
func (r *run) restoreBackup(n *node) effect {
	if n.backup == nil {
		return skipped
	}
	// If n has restarted since the backup, its peers recorded that start during checkProgress.
	// The restored directory repeats a start number that they have seen, so they must refuse it.
	mustBeRefused := n.backup.process != n.process
	hosted := hostedGroups(n.process.Coordinator.Status())
	r.crash(n, afterKill)
	if r.avoids(promptRestore) {
		r.awaitReplication()
	}
	r.damaged = []*node{n}
	r.mount(n, n.backup.Disk)
	n.backup = nil

	refusal := r.tryStart(n)
	if refusal == nil {
		r.eventually(fmt.Sprint("accept or refuse the backup of ", n), func(ctx context.Context) error {
			status := n.process.Coordinator.Status()
			if refusal = errors.Join(status.Err, status.Member.Err); refusal != nil {
				return nil
			}
			if mustBeRefused {
				return errors.New("the backup predates a start, and was not refused")
			}
			// CatchUp covers only the replicas that the node knows of.
			if got := hostedGroups(status); !slices.Equal(got, hosted) {
				return fmt.Errorf("it hosts groups %v, want %v", got, hosted)
			}
			ctx, cancel := context.WithTimeout(ctx, r.ElectionTimeout)
			defer cancel()
			return n.process.Controls.CatchUp(ctx)
		})
	}
	if refusal == nil {
		r.reached.add("backup: caught up", 1)
		return affects(n)
	}
	r.logf("  refused: %v", refusal)
	if n.process != nil && n.process.Coordinator.Status().Err == nil {
		// The node replaces its store by itself.
		if errors.Is(refusal, coordinator.ErrRemoved) || errors.Is(refusal, coordinator.ErrClusterChanged) {
			r.reached.add("backup: of a former member", 1)
		} else {
			require.ErrorIs(r.t, refusal, member.ErrRolledBack, "start %v from a backup", n)
			r.reached.add("backup: rolled back", 1)
		}
		return affects(n)
	}
	if n.process != nil {
		time.Sleep(r.upTo(r.TTL)) // the others must keep working meanwhile
		r.crash(n, afterKill)
	}
	var mismatch *member.MismatchError
	switch {
	case errors.Is(refusal, member.ErrRolledBack):
		r.reached.add("backup: rolled back", 1)
	case errors.Is(refusal, coordinator.ErrClusterChanged), errors.As(refusal, &mismatch):
		r.reached.add("backup: wiped by the operator", 1)
		r.wipe(n)
	default:
		require.NoError(r.t, refusal, "start %v from a backup", n)
	}
	r.start(n)
	return affects(n)
}

// wipeCluster erases all members and restarts them. Config.Join must keep them from forming
// a new cluster, which would not wait for the leases. The cluster is then recovered.
func (r *run) wipeCluster(*node) effect {
	if len(r.members) == 1 {
		return skipped // Join needs a peer
	}
	if r.avoidsLoss() {
		return skipped
	}
	for _, n := range r.members {
		r.crash(n, afterPowerLoss)
		r.wipe(n)
	}
	for _, n := range r.members {
		r.start(n)
	}
	time.Sleep(r.TTL)
	for _, n := range r.members {
		require.Zero(r.t, n.process.Coordinator.Status().ClusterID, "%v has formed a cluster despite Join", n)
	}
	return r.scheduleRecovery(r.members)
}

// requireNoClientRequests checks the replicas of n, which is alone in another cluster.
func (r *run) requireNoClientRequests(n *node) {
	if status := n.process.Coordinator.Status(); len(hostedGroups(status)) == 0 {
		return // its replicas have not started
	}
	for key, err := range n.process.Coordinator.List(context.Background(), "", coordinator.WithStaleRead()) {
		require.NoError(r.t, err)
		requests := key.Waiters
		for _, holder := range key.Holders {
			requests = append(requests, holder.Request)
		}
		for _, request := range requests {
			require.Contains(r.t, []string{"", faultyName}, request.Client, "a client has requests in the other cluster")
		}
	}
}
