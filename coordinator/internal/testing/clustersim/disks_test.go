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
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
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

// replaceDisk deletes the stopped node n, and returns a stopped one with the same address and zone.
// That has an empty data directory, and therefore another ID.
func (r *run) replaceDisk(n *node) *node {
	empty := r.newNode(false)
	empty.zone = n.zone
	r.substitute(n, empty)
	return empty
}

// remount undoes the call of replaceDisk that has returned temporary, which is running.
func (r *run) remount(original, temporary *node) {
	if r.avoidsDeletion(temporary) {
		return
	}
	r.crash(temporary, afterKill)
	r.substitute(temporary, original)
}

// substitute deletes old, and gives its address to next. Both are stopped.
func (r *run) substitute(old, next *node) {
	r.logf("  %v takes the address %s of %v", next, old.address, old)
	old.deleted = true
	next.deleted = false
	next.address = old.address
	r.members = append(without(r.members, old), next)
	r.updateDNS()
}

// takeBackups gives a backup to each member that has none.
func (r *run) takeBackups() {
	synctest.Wait() // see copyDisk
	for _, n := range r.members {
		if n.backup == nil && (r.size > 1 || !r.avoids(soleMemberRestored)) {
			n.backup = &backup{r.copyDisk(n, afterKill), n.process}
		}
	}
}

// losePowerDuringSyncs gives the disks different speeds, and keeps them busy. Some or all members
// then lose power at the same instant, each with other entries unsynced. In half of the cases they
// restart while the others are cut off, so a quorum that has lost a committed entry would replace
// it.
func (r *run) losePowerDuringSyncs(*node) effect {
	const bursts = 24 // enough for background writes to begin
	longest := r.ElectionTimeout / 10
	running := history.Shuffled(r.rng, filter(r.members, (*node).running))
	if len(running) == 0 {
		return skipped
	}
	for _, n := range running {
		delay := longest / history.Pick[time.Duration](r.rng, 1, 4, 16)
		n.SetFaults(func(f *testcluster.Faults) { f.WriteDelay = delay })
	}
	for range bursts {
		r.writeWithoutWaiting(history.Pick(r.rng, running...))
		time.Sleep(r.upTo(longest))
	}

	victims := running[r.rng.IntN(1+len(running)/2):]
	r.logf("  of %v", victims)
	if r.crashTogether(victims, afterPowerLoss) > 1 {
		r.reached.add("unsynced writes lost together", 1)
	}
	if r.rng.IntN(2) == 0 {
		for _, n := range running[:len(running)-len(victims)] {
			r.network.Isolate(n.address)
		}
		for _, n := range victims {
			r.healMachine(n)
			r.start(n)
			r.startWorkers(n.process)
		}
	}
	return affects(r.nodes()...)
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

// startMisconfigured tries to start n with a binary or a setting that contradicts its data
// directory. Open must refuse, and must leave the directory usable.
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
	var mismatch *member.MismatchError
	err := r.tryStart(n, func(cfg *member.Config) { cfg.Cluster = "other" })
	require.ErrorAs(r.t, err, &mismatch, "misconfigured start of %v", n)
	return affects(n)
}

// startAsOtherCluster restarts n without its volume, with a Size of 1 and with itself as the only
// seed. It thus forms a cluster of its own, with the same name, at an address of the real one. That
// cluster grants the same keys, so no other process may use it. Then n gets its volume back.
func (r *run) startAsOtherCluster(n *node) effect {
	if n == r.soleMember {
		return skipped
	}
	if r.avoids(otherClusterFirst) {
		time.Sleep(r.ElectionTimeout)
	}
	r.crash(n, afterKill)
	other := r.replaceDisk(n)
	require.NoError(r.t, r.tryStart(other, func(cfg *member.Config) {
		cfg.Seeds = []string{other.address}
		cfg.Size = 1
		cfg.Replicas = 0
	}))
	testutil.Poll(r.t, "the other cluster", func() bool { return r.storedState(other).Catalog != nil })
	r.otherClusters.Store(coordinator.ClusterID(r.storedState(other).Catalog.ID), true)
	r.eventually("grant keys in the other cluster", other.process.Coordinator.WaitAvailable)
	time.Sleep(r.outage())
	r.requireUnused(other)
	if r.rng.IntN(2) == 0 {
		r.checkYields(other)
	}
	r.remount(n, other)
	return affects(n)
}

// checkYields restarts n, which is alone in another cluster, with the right seeds. It then finds
// the real cluster, and must join that.
func (r *run) checkYields(n *node) {
	want := r.admin.process.Coordinator.Status().ClusterID
	r.crash(n, afterKill)
	r.start(n)
	r.eventually(fmt.Sprint("supersede the other cluster on ", n), func(context.Context) error {
		if n.process.Coordinator.Status().ClusterID != want {
			return errors.New("it is still there")
		}
		return nil
	})
	r.reached.add("other clusters superseded", 1)
}

func (r *run) wipeMember(n *node) effect {
	if r.restartEmpty(n) == nil {
		return skipped
	}
	return affects()
}

// restartEmpty cuts the power of n, and starts the result of replaceDisk, which it returns. If that
// would be an avoided history, it does nothing and returns nil.
func (r *run) restartEmpty(n *node) *node {
	if r.avoidsDeletion(n) || r.avoidsReuse(n.address) {
		return nil
	}
	r.crash(n, afterPowerLoss)
	empty := r.replaceDisk(n)
	// A process that is alone has no cluster to learn of. Its old binary would rightly bootstrap
	// one.
	alone := !slices.ContainsFunc(without(r.members, empty), (*node).running)
	if r.rng.IntN(2) == 0 && r.healthy && !alone {
		r.joinWithOldBinary(empty)
	}
	r.start(empty)
	return empty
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

// restoreBackup starts n from its backup, which may predate a restart, an exchange or a
// recovery. The node must either catch up or continue with a new store.
func (r *run) restoreBackup(n *node) effect {
	if n.backup == nil || n == r.soleMember && r.avoids(soleMemberRestored) {
		return skipped
	}
	restarted := n.backup.process != n.process
	r.crash(n, afterKill)
	if r.avoids(promptRestore) {
		r.awaitReplication()
	}
	r.damaged = []*node{n}
	r.mount(n, n.backup.Disk)
	n.backup = nil
	// If a member has restarted since the backup, its peers recorded that start during
	// checkProgress. The restored store repeats a start number that they have seen, so they must
	// refuse it.
	mustBeRefused := restarted && r.storedState(n).Admitted()

	r.start(n)
	c := n.process.Coordinator
	r.eventually(fmt.Sprint("accept or refuse the backup of ", n), func(ctx context.Context) error {
		status := c.Status()
		require.NoError(r.t, status.Err, "start %v from a backup", n)
		if status.Member.StoresReplaced > 0 {
			r.reached.add(fmt.Sprint("backup: ", r.storedState(n).Discarded), 1)
			return nil
		}
		if mustBeRefused {
			return errors.New("the backup predates a start, and was not refused")
		}
		ctx, cancel := context.WithTimeout(ctx, r.ElectionTimeout)
		defer cancel()
		// CatchUp covers only the replicas that the node knows of. Once it is ready, it knows all.
		if err := errors.Join(testcluster.CheckCaughtUp(c), n.process.Controls.CatchUp(ctx)); err != nil {
			return err
		}
		r.reached.add("backup: caught up", 1)
		return nil
	})
	return affects(n)
}

// requireUnused checks the replicas of n, which is alone in another cluster.
func (r *run) requireUnused(n *node) {
	for key, err := range n.process.Coordinator.List(context.Background(), "", coordinator.WithStaleRead()) {
		require.NoError(r.t, err)
		requests := key.Waiters
		for _, holder := range key.Holders {
			requests = append(requests, holder.Request)
		}
		for _, request := range requests {
			require.Equal(r.t, faultyName, request.Client, "a process has requests in the other cluster")
		}
	}
}
