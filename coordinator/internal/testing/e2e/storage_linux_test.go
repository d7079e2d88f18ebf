package e2e

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// waitStorageErr waits until the storage of a member has failed, and returns the error.
func (c *cluster) waitStorageErr(id nodeID) string {
	c.t.Helper()
	testutil.Poll(c.t, "the storage to fail", func() bool { return c.sample(id).StorageErr != "" })
	return c.sample(id).StorageErr
}

// requireContinues checks that node 1 has reported the cause of a storage failure, to its
// application and to the cluster, and that all nodes keep their leases and work.
func (f diskFixture) requireContinues(cause string) {
	start := time.Now()
	require.Contains(f.t, f.waitStorageErr(1), cause)
	noticed := time.Since(start)
	testutil.Poll(f.t, "new leaders", func() bool { return f.sample(2).GroupsLed+f.sample(3).GroupsLed == f.config.Groups })
	f.logf("noticed after %v, new leaders after %v", noticed, time.Since(start))
	f.leases.requireRenewable(f.ids...)
	f.waitForWrites(f.ids...)
	hasCause := func(m admin.Member) bool { return m.Name == "node-1" && strings.Contains(m.Problem, cause) }
	testutil.Poll(f.t, "node 2 to name the cause", func() bool {
		var cluster admin.Cluster
		return f.running[2].try("Cluster", nil, &cluster) == nil && slices.ContainsFunc(cluster.Members, hasCause)
	})
}

// closeFailed releases the leases of node 1 and closes it. Goroutines may remain, so it is then
// killed.
func (f diskFixture) closeFailed() {
	p := f.remove(1)
	p.call("Drain", nil, nil)
	start := time.Now()
	p.call("Close", nil, nil)
	f.logf("closed in %v", time.Since(start))
	p.kill()
}

func TestStorageFailure_ProcessContinues(t *testing.T) {
	integration(t)
	f := newDiskFixture(t)
	f.leases.acquire(1)
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.EROFS} {
		f.running[1].call("FailWrites", errno, nil)
		f.requireContinues(errno.Error())
		f.closeFailed()
		f.rejoin()
		f.leadAll(1)
	}
	require.NoError(t, os.Rename(f.dataDir(1), f.dataDir(1)+".moved")) // unlike RemoveAll, this is atomic
	require.NoError(t, os.RemoveAll(f.dataDir(1)+".moved"))
	f.requireContinues(syscall.ENOENT.Error())
	f.closeFailed()
	for _, p := range f.running {
		p.call("Drain", nil, nil)
	}
	f.checkRound(f.round)
}

// damages are the ways in which TestStorageFailure_DamagedFiles damages a file. They return an
// error if the node has deleted it meanwhile.
var damages = map[string]func(path string) error{
	"delete":   os.Remove,
	"truncate": func(path string) error { return os.Truncate(path, 0) },
	"overwrite": func(path string) error {
		file, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer file.Close()
		_, err = file.WriteString(strings.Repeat("damage", 10))
		return err
	},
}

// fileKinds returns the files under dir by kind. Files whose paths differ only in digits are of one
// kind.
func fileKinds(dir string) map[string][]string {
	kinds := map[string][]string{}
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() { // the node deletes files concurrently
			kind := numbers.ReplaceAllString(strings.TrimPrefix(path, dir), "N")
			kinds[kind] = append(kinds[kind], path)
		}
		return nil
	})
	return kinds
}

var numbers = regexp.MustCompile(`[0-9][0-9A-F]*`)

// Node 1 may not need the damaged files again, or it may stop its replicas. Either way its process
// must keep working, and must close. The nightly tier tries every kind of file in every way.
func TestStorageFailure_DamagedFiles(t *testing.T) {
	integration(t)
	type trial struct{ kind, damage string }
	// run damages all files of a kind, and returns the kinds that exist.
	run := func(t *testing.T, tr trial) (kinds []string) {
		c := newCluster(t)
		c.config.SnapshotEntries = 20
		c.start(c.ids...)
		c.startWorkers(c.ids...)
		f := diskFixture{c, newCanaries(c, c.ids...)}
		snapshots := func() uint64 { return c.sample(1).Counters["snapshots created"] }
		testutil.Poll(t, "snapshots", func() bool { return snapshots() >= 3 })
		files := fileKinds(protocoltest.StorePath(c.dataDir(1)))
		for _, path := range files[tr.kind] {
			if err := damages[tr.damage](path); !os.IsNotExist(err) {
				require.NoError(t, err)
			}
		}
		const moreSnapshots = 20
		before := snapshots()
		testutil.Poll(t, "more snapshots or a failure", func() bool {
			return snapshots() >= before+moreSnapshots || c.sample(1).StorageErr != ""
		})
		t.Logf("storage error: %q", c.sample(1).StorageErr)
		f.leases.requireRenewable(c.ids...)
		c.waitForWrites(c.ids...)
		f.closeFailed()
		return slices.Sorted(maps.Keys(files))
	}

	const snapshotKind = "/raft/replicas/N/snapshot-part-N/snapshot-N-N/snapshot-N/snapshot-N.gbsnap"
	var kinds []string
	t.Run("corrupt snapshot", func(t *testing.T) { kinds = run(t, trial{snapshotKind, "overwrite"}) })
	require.Contains(t, kinds, snapshotKind)
	var trials []trial
	for _, kind := range kinds {
		for damage := range damages {
			trials = append(trials, trial{kind, damage})
		}
	}
	for _, tr := range history.Shuffled(newRand(t), trials)[:testutil.ByTier(0, 1, len(trials))] {
		t.Run(tr.damage+" "+strings.ReplaceAll(tr.kind, "/", " "), func(t *testing.T) { run(t, tr) })
	}
}

var storageFaults = []faultKind{{name: "disk error", inject: (*nemesis).failDisk, needsHealthy: true, restarts: true}}

// failDisk makes the writes of a member fail. Its workers keep running through the other members
// until the fault is healed by a restart.
func (n *nemesis) failDisk() fault {
	id := history.Pick(n.rng, n.withReplicas(n.healthy())...)
	p := n.running[id]
	p.call("FailWrites", history.Pick(n.rng, syscall.EIO, syscall.EROFS), nil)
	n.logf("node %d: %s", id, n.waitStorageErr(id))
	n.waitForWrites(id)
	return fault{settle: func() { // another fault may have paused the process until then
		if n.running[id] != p {
			return // another fault has killed it
		}
		n.sample(id)
		n.remove(id).kill()
		n.restart(id)
	}}
}
