package clustersim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/member"
)

// This file has the faults that make the storage of a running member fail.

var storageFaults = []*testcluster.StorageFault{
	{Name: "log write", Fails: func(op errorfs.Op) bool { return op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".log") }},
	{Name: "log sync", Fails: func(op errorfs.Op) bool {
		return op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, ".log")
	}},
	{Name: "snapshot", Fails: func(op errorfs.Op) bool { return strings.Contains(op.Path, "snapshot-") }},
	{Name: "read", Fails: func(op errorfs.Op) bool { return !isWrite(op) }},
	{Name: "every operation", Fails: func(errorfs.Op) bool { return true }},
	{Name: "panic in the state machine", Panics: true},
}

func isWrite(op errorfs.Op) bool { return op.Kind.ReadOrWrite() == errorfs.OpIsWrite }

// failStorage injects a storage fault. It affects no process, not even that of n, which must
// continue through the other members.
func (r *run) failStorage(n *node) effect {
	const minMembers = 3
	status := n.process.Coordinator.Status().Member
	active := slices.DeleteFunc(admin.DescribeLocal(n.process.Coordinator).Members, func(m admin.Member) bool {
		return m.State != admin.MemberActive && m.State != admin.MemberDown
	})
	mayBeAlone := !status.Admitted || len(active) < minMembers
	if mayBeAlone && r.avoids(soleStorageFailure) {
		return skipped
	}
	f := history.Pick(r.rng, storageFaults...)
	r.logf("  %s", f.Name)
	n.process.StorageFault.Store(f)
	return effect{checkReaction: func() { r.checkStorageFailure(n) }}
}

// failStorageBriefly makes the storage of a majority of the members fail, one after the other. A
// supervisor that restarts the processes whose Live fails must suffice to restore the quorums.
func (r *run) failStorageBriefly(*node) effect {
	if r.size == 1 {
		return skipped
	}
	const faultTime = 2 * time.Second
	for _, n := range history.Shuffled(r.rng, r.activeMembers())[:r.size/2+1] {
		n.process.StorageFault.Store(storageFaults[0])
		time.Sleep(faultTime)
		n.process.StorageFault.Store(&testcluster.StorageFault{}) // not nil, for stopFailedMembers
		time.Sleep(r.upTo(r.TTL))
	}
	r.eventually("restore the quorums by restarts", func(ctx context.Context) error {
		for _, n := range r.members {
			if err := n.process.Coordinator.Live(); err != nil {
				r.logf("  restart %v: %v", n, err)
				r.crash(n, afterKill)
				r.start(n)
			}
		}
		ctx, cancel := context.WithTimeout(ctx, 4*r.ElectionTimeout)
		defer cancel()
		return r.admin.process.Coordinator.WaitAvailable(ctx)
	})
	return affects(r.nodes()...)
}

// checkStorageFailure checks a member whose storage has failed. It does nothing if the member has
// not needed the faulty operation yet.
func (r *run) checkStorageFailure(n *node) {
	c := n.process.Coordinator
	if c.Status().Member.StorageErr == nil {
		return
	}
	require.ErrorIs(r.t, c.Status().Member.StorageErr, member.ErrStorageFailed, "%v", n)
	require.NoError(r.t, c.Status().Err, "%v after its storage failed", n)
	r.checkAcquires(n)
	r.eventually(fmt.Sprint("reach all groups from ", n), c.WaitAvailable)
	lease := r.acquire(n.process, r.pickFreeKeys(n)[0])
	require.NoError(r.t, c.Live(), "%v holds a lease, and the cluster has its quorums", n)
	require.NoError(r.t, lease.Release(r.ctx))
	r.eventually(fmt.Sprint("report the storage failure of ", n), func(ctx context.Context) error {
		cluster, err := admin.Describe(ctx, r.admin.process.Coordinator)
		reported := slices.ContainsFunc(cluster.Members, func(m admin.Member) bool {
			return m.ID == n.id && strings.Contains(m.Problem, syscall.EIO.Error())
		})
		if r.processes > r.size {
			// There is a spare, so n must be exchanged. The status then no longer lists it.
			reported = err == nil && !slices.ContainsFunc(cluster.Members, func(m admin.Member) bool { return m.ID == n.id })
		}
		if !reported {
			return errors.Join(fmt.Errorf("the members are %+v", cluster.Members), err)
		}
		return nil
	})
	r.reached.add("storage failures checked", 1)
}

// stopFailedMembers ends the storage faults, and stops the processes whose storage has failed, so
// that run.heal restarts them. Those among unaffected must have kept their canary's lease until
// now. It returns the rest of unaffected.
func (r *run) stopFailedMembers(canaries []*canary, unaffected []*node) []*node {
	for _, n := range r.members {
		if n.process == nil || n.process.StorageFault.Swap(nil) == nil {
			continue
		}
		synctest.Wait() // for the report of an operation that has just failed
		if n.process.Coordinator.Status().Member.StorageErr == nil {
			continue
		}
		if !slices.Contains(unaffected, n) {
			r.crash(n, afterPowerLoss)
			continue
		}
		for _, p := range canaries {
			if p.node == n {
				require.NoError(r.t, p.lease.Err(), "the lease of %v after its storage failed", n)
				r.reached.add("leases kept after a storage failure", 1)
			}
		}
		unaffected = without(unaffected, n)
		r.close(n)
	}
	return unaffected
}
