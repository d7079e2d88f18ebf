package raftnode

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// underHostName runs call on a thread with its own UTS namespace and host name.
func underHostName(t *testing.T, name string, call func() error) error {
	result := make(chan error, 1)
	skip := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
			skip <- err
			return
		}
		if err := unix.Sethostname([]byte(name)); err != nil {
			result <- err
			return
		}
		if host, err := os.Hostname(); err != nil || host != name {
			result <- errors.Join(err, errors.New("the host name is "+host))
			return
		}
		result <- call()
	}()
	select {
	case err := <-skip:
		t.Skipf("cannot create a UTS namespace: %v", err)
		return nil
	case err := <-result:
		return err
	}
}

func TestPreflight_HostName(t *testing.T) {
	for name, want := range map[string]error{"lock": ErrHostName, "..": ErrHostName, "app-0": nil} {
		require.ErrorIs(t, underHostName(t, name, Preflight), want)
	}
}

func TestRestart_NewHostName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, shortLog())
		for _, id := range c.members {
			require.NoError(t, underHostName(t, "first-host", c.peers[id].start))
		}
		lease := c.peers[1].acquire(1, "k", time.Hour)
		c.leader(1).compactLog() // creates snapshots under the first name
		dump := c.peers[1].read(1)
		for _, p := range c.peers {
			p.stop()
		}
		for _, id := range c.members {
			c.move(id)
			require.NoError(t, underHostName(t, "second-host", c.peers[id].start))
		}
		for _, p := range c.peers {
			require.Equal(t, dump, p.read(1))
			require.True(t, p.holds(lease))
			entries, err := os.ReadDir(filepath.Join(p.dir(), "raft"))
			require.NoError(t, err)
			var names []string
			for _, entry := range entries {
				names = append(names, entry.Name())
			}
			require.ElementsMatch(t, []string{"LOCK", hostIDFile, deploymentFile, replicasDir, "second-host"}, names)
		}
		// Snapshots also work under the new name.
		c.leader(1).compactLog()
	})
}
