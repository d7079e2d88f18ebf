package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// A member with the maximum number of groups loses its disk. The work of replacing it must leave
// enough CPU time for renewals, even if the processes have very little.
func TestReplace_ManyGroups(t *testing.T) {
	testutil.Nightly(t)
	const (
		leasesPerHolder = 20
		replaceTimeout  = 10 * time.Minute
	)
	for _, percent := range []int{100, 13} {
		t.Run(fmt.Sprintf("cpu=%d", percent), func(t *testing.T) {
			limit := func(*exec.Cmd) {}
			if percent < 100 {
				limit = cpuLimiter(t, percent)
			}
			c := newCluster(t)
			c.config.Groups = catalog.MaxGroups
			c.config.ElectionTimeout = member.DefaultElectionTimeout
			c.config.TTL = coordinator.DefaultTTL
			holders := []nodeID{1, c.addClient()}
			c.start(c.all()...)
			c.waitReady(c.all()...)
			c.startAdmin()
			for _, id := range holders {
				c.running[id].call("HoldMany", leasesPerHolder, nil)
			}
			for _, p := range c.running {
				limit(p.cmd)
			}

			start := time.Now()
			c.remove(3).kill()
			require.NoError(t, os.RemoveAll(c.dataDir(3)))
			limit(c.spawn(3).cmd)
			c.running[3].call("Open", c.nodeConfig(3), nil)
			for c.running[3].try("Ready", nil, nil) != nil {
				require.Less(t, time.Since(start), replaceTimeout)
				time.Sleep(time.Second)
			}
			c.logf("the replacement took %v", time.Since(start).Round(time.Second))

			for _, id := range holders {
				var lost int
				c.running[id].call("CountLost", nil, &lost)
				require.Zero(t, lost, "leases that node %d has lost, of %d", id, leasesPerHolder)
			}
		})
	}
}

// cpuLimiter returns a function that limits a running process to a percentage of one core, as a
// container runtime does. It skips the test if it may not create control groups.
func cpuLimiter(t *testing.T, percent int) func(*exec.Cmd) {
	const defaultPeriod = 100 * time.Millisecond
	quota := fmt.Sprint(defaultPeriod.Microseconds() * int64(percent) / 100)
	root, quotaFile := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us" // version 1
	if _, err := os.Stat(root); err != nil {
		root, quotaFile = "/sys/fs/cgroup", "cpu.max"
	}
	// The cleanup is registered first, so that it runs after the processes have exited.
	var groups []string
	t.Cleanup(func() {
		for _, group := range groups {
			require.NoError(t, os.Remove(group))
		}
	})
	newGroup := func() (string, error) {
		group, err := os.MkdirTemp(root, "palisade-e2e-")
		if err != nil {
			return "", err
		}
		groups = append(groups, group)
		return group, os.WriteFile(filepath.Join(group, quotaFile), []byte(quota), 0)
	}
	if _, err := newGroup(); err != nil {
		t.Skipf("cannot limit CPU time: %v", err)
	}
	return func(cmd *exec.Cmd) {
		group, err := newGroup()
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(group, "cgroup.procs"), fmt.Append(nil, cmd.Process.Pid), 0))
	}
}

// HoldMany acquires count keys with the node's TTL, and holds them until Drain.
func (n *Node) HoldMany(count int, _ *Empty) error {
	for i := range count {
		key := fmt.Sprintf("held-%d-%d", n.config.ID, i)
		lease, err := n.coord.Acquire(context.Background(), key)
		if err != nil {
			return err
		}
		n.leases[key] = lease
	}
	return nil
}

// CountLost returns how many of the node's leases have ended.
func (n *Node) CountLost(_ Empty, lost *int) error {
	for _, lease := range n.leases {
		if lease.Err() != nil {
			*lost++
		}
	}
	return nil
}
