package clustersim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/member"
)

// This file has the faults that a member meets when it starts.

// loseFiles deletes a part of n's data directory. If n is a voter, it must not use the rest,
// because it could vote twice or forget a commit.
func (r *run) loseFiles(n *node) effect {
	voter := len(hostedGroups(n.process.Coordinator.Status())) > 0
	detected := r.startDamaged(n, afterKill, func() {
		lost := history.Pick(r.rng, []string{"identity.json"}, []string{datadir.RaftDir}, nil)
		r.logf("  lost %v", lost)
		for _, name := range lost {
			path := filepath.Join(protocoltest.StorePath(n.Dir), name)
			require.NoError(r.t, errors.Join(vfs.Default.RemoveAll(path), n.Stores.RemoveAll(path)))
		}
		if lost == nil {
			n.Stores = vfs.NewCrashableMem() // the log is lost, but not the files around it
		}
	})
	require.True(r.t, detected || !voter, "%v has not noticed the loss", n)
	return affects(n)
}

// hideFiles starts all members while a part of each store is missing, and then brings it back. The
// cluster must resume at the next start.
func (r *run) hideFiles(*node) effect {
	if r.size == 1 || r.Ephemeral {
		return skipped // a sole member refuses to start
	}
	hidden := map[*node]string{}
	for _, n := range r.members {
		r.crash(n, afterPowerLoss)
		hidden[n] = filepath.Join(protocoltest.StorePath(n.Dir), history.Pick(r.rng, "identity.json", datadir.RaftDir))
		require.NoError(r.t, os.Rename(hidden[n], hidden[n]+".hidden"))
	}
	for _, n := range r.members {
		r.start(n)
	}
	time.Sleep(r.outage())
	for _, n := range r.members {
		r.crash(n, afterPowerLoss)
		if protocoltest.StorePath(n.Dir) != filepath.Dir(hidden[n]) { // a member that never had a replica misses no log
			require.NoError(r.t, os.Rename(hidden[n]+".hidden", hidden[n]))
		} else {
			require.NoError(r.t, os.RemoveAll(hidden[n]+".hidden"))
		}
	}
	return affects(r.nodes()...)
}

// corruptFile deletes, truncates or overwrites one of n's files. If n does not notice, it must have
// lost nothing, which testcluster.Monitor and the history check.
func (r *run) corruptFile(n *node) effect {
	unsyncedPercent := history.Pick(r.rng, afterKill, afterPowerLoss)
	r.logf("  after a power loss: %t", unsyncedPercent == afterPowerLoss)
	detected := r.startDamaged(n, unsyncedPercent, func() {
		var fsys vfs.FS = n.Stores
		if r.rng.IntN(3) == 0 {
			fsys = vfs.Default
		}
		paths := r.listFiles(fsys, protocoltest.StorePath(n.Dir))
		// Few of the files are write-ahead logs, but they have all recent writes.
		logs := slices.DeleteFunc(slices.Clone(paths), func(path string) bool { return !isWAL(path) })
		if len(logs) > 0 && r.rng.IntN(2) == 0 {
			paths = logs
		}
		if len(paths) == 0 {
			return
		}
		path := history.Pick(r.rng, paths...)
		if isWAL(path) && unsyncedPercent == afterPowerLoss && r.avoids(promptLogDamage) {
			if !r.healthy || r.size == 1 {
				return
			}
			r.awaitReplication()
		}
		r.damage(fsys, path)
	})
	if !detected {
		r.reached.add("corruption: harmless", 1)
	}
	return affects(n)
}

func isWAL(path string) bool { return filepath.Ext(path) == ".log" }

// startDamaged crashes n, calls damage and starts n again. It reports whether n found its directory
// corrupt. A sole member must then refuse to start, and gets its intact disk back. Any other must
// continue with an empty store.
func (r *run) startDamaged(n *node, unsyncedPercent int, damage func()) (detected bool) {
	r.crash(n, unsyncedPercent)
	intact := r.copyDisk(n, afterKill)
	damage()
	r.healMachine(n)
	err := r.tryStart(n)
	if r.size == 1 && err != nil {
		require.ErrorIs(r.t, err, member.ErrDirectoryCorrupt, "start %v", n)
		r.reached.add("corruption: refused by a sole member", 1)
		r.mount(n, intact)
		return true
	}
	require.NoError(r.t, err, "start %v", n)
	if n.process.Coordinator.Status().Member.StoresReplaced == 0 {
		return false
	}
	require.False(r.t, r.size == 1 && n == r.soleMember, "the only member has replaced its store")
	r.reached.add("corruption: store replaced", 1)
	return true
}

// listFiles returns the paths of the regular files under dir.
func (r *run) listFiles(fsys vfs.FS, dir string) (paths []string) {
	names, err := fsys.List(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil // a member has no log until it has a catalog
	}
	require.NoError(r.t, err)
	slices.Sort(names)
	for _, name := range names {
		path := filepath.Join(dir, name)
		info, err := fsys.Stat(path)
		require.NoError(r.t, err)
		switch {
		case info.IsDir():
			paths = append(paths, r.listFiles(fsys, path)...)
		default:
			paths = append(paths, path)
		}
	}
	return paths
}

// damage durably deletes a file, truncates it or inverts one of its bytes.
func (r *run) damage(fsys vfs.FS, path string) {
	file, err := fsys.Open(path)
	require.NoError(r.t, err)
	data, err := io.ReadAll(file)
	require.NoError(r.t, errors.Join(err, file.Close(), fsys.Remove(path)))

	kind := history.Pick(r.rng, "delete", "truncate", "overwrite")
	offset := r.rng.IntN(max(1, len(strings.TrimRight(string(data), "\x00")))) // a write-ahead log is padded
	r.logf("  %s %s at %d of %d", kind, path, offset, len(data))
	if kind == "truncate" {
		data = data[:offset]
	} else if len(data) > 0 {
		data[offset] ^= 0xff
	}
	if kind != "delete" {
		file, err = fsys.Create(path, vfs.WriteCategoryUnspecified)
		require.NoError(r.t, err)
		_, err = file.Write(data)
		require.NoError(r.t, errors.Join(err, file.Sync(), file.Close()))
	}
	dir, err := fsys.OpenDir(filepath.Dir(path))
	require.NoError(r.t, err)
	require.NoError(r.t, errors.Join(dir.Sync(), dir.Close()))
}

// restartOnLowDisk restarts n with too little free space for new requests. It must still take part
// in Raft, and the cluster's status must name it unless it is a spare.
func (r *run) restartOnLowDisk(n *node) effect {
	r.crash(n, afterKill)
	r.healMachine(n)
	n.SetFaults(func(f *testcluster.Faults) { f.FreeBytes = lowDiskBytes })
	r.start(n)
	return effect{affected: []*node{n}, checkReaction: func() {
		r.eventually(fmt.Sprint("run ", n, " in low-disk mode"), func(ctx context.Context) error {
			status := n.process.Coordinator.Status().Member
			require.ErrorIs(r.t, status.DiskErr, coordinator.ErrDiskSpace)
			warnings := admin.DescribeLocal(n.process.Coordinator).Warnings
			if want := n.podName() + " is in low-disk mode"; !status.Spare && !strings.Contains(fmt.Sprint(warnings), want) {
				return fmt.Errorf("the warnings are %q", warnings)
			}
			return n.process.Controls.CatchUp(ctx)
		})
	}}
}
