//go:build unix

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/member"
)

// ampleDiskSpace is well above the low-space thresholds.
const ampleDiskSpace uint64 = 4 * member.ResumeFreeDiskBytes

func TestOpen_LocksDataDirectory(t *testing.T) {
	integration(t)
	dir, symlink := t.TempDir(), filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(dir, symlink))
	paths := []string{dir, symlink}
	ctx := testContext(t)
	open := func(path string) (*coordinator.Coordinator, error) {
		return member.Open(ctx, member.Config{Dir: path, Size: 1, Cluster: clusterName, Groups: 3})
	}
	requireInUse := func() {
		t.Helper()
		for _, path := range paths {
			_, err := open(path)
			require.ErrorIs(t, err, member.ErrDirectoryInUse)
			require.ErrorContains(t, err, path)
		}
	}

	// Another process holds the lock and is unaffected by the failed attempts.
	owner := startStandalone(t, (*exec.Cmd).Start)
	owner.call("Open", NodeConfig{ID: 1, Dir: dir, Size: 1, Groups: 3}, nil)
	requireInUse()
	owner.call("WaitAvailable", nil, nil)

	// Killing the process frees the lock. One of several concurrent calls gets it.
	owner.kill()
	opened := make(chan *coordinator.Coordinator, 8)
	var wg sync.WaitGroup
	for i := range cap(opened) {
		wg.Go(func() {
			if c, err := open(paths[i%2]); err == nil {
				opened <- c
			} else {
				assert.ErrorIs(t, err, member.ErrDirectoryInUse)
			}
		})
	}
	wg.Wait()
	require.Len(t, opened, 1)
	requireInUse()
	c := <-opened
	require.NoError(t, c.WaitAvailable(ctx))

	// Close frees the lock too.
	require.NoError(t, c.Close())
	c, err := open(symlink)
	require.NoError(t, err)
	require.NoError(t, c.Close())
}

// The last write of a single node's Open records that its replicas have started. If
// it fails, Open must stop Dragonboat, which would otherwise panic on the closed
// store.
func TestOpen_LateFailureStopsRaft(t *testing.T) {
	integration(t)
	cfg := member.Config{Dir: t.TempDir(), Size: 1, Groups: 2}
	obstacle := func() string { return filepath.Join(protocoltest.StorePath(cfg.Dir), "identity.json.new") }
	var checks atomic.Int32
	var once sync.Once
	ctx := testContext(t)
	_, err := member.Open(hooks.With(ctx, hooks.Env{Gauge: func(string) (uint64, error) {
		if checks.Add(1) > 1 { // Dragonboat starts between the first two disk space checks
			once.Do(func() { assert.NoError(t, os.Mkdir(obstacle(), 0o700)) })
		}
		return ampleDiskSpace, nil
	}}), cfg)
	require.ErrorIs(t, err, syscall.EISDIR)
	var e *coordinator.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, coordinator.OutcomeNotApplied, e.Outcome)

	require.NoError(t, os.Remove(obstacle()))
	c, err := member.Open(ctx, cfg)
	require.NoError(t, err)
	require.NoError(t, c.WaitAvailable(ctx))
	require.NoError(t, c.Close())
}
