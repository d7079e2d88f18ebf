//go:build unix

package gocronlock_test

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// One scheduler sleeps through a tick, and resumes when the winner's hold of 500 ms has ended. A
// Lock that succeeds is called within the second of its tick, so two in one second repeat a tick.
func TestLocker_PausedProcessRepeatsNoTick(t *testing.T) {
	testutil.Integration(t)
	const pauses = 4
	addrs := testutil.ReserveAddrs(t, 3)
	reports := make(chan report, 1024)
	var paused *os.Process
	for id := 1; id <= len(addrs); id++ {
		paused, _ = startScheduler(t, schedulerConfig{ID: id, Dir: filepath.Join(t.TempDir(), fmt.Sprint(id)), Seeds: addrs}, reports)
	}
	for (<-reports).ID != len(addrs) {
	}

	first := time.Now().Truncate(time.Second).Add(2 * time.Second)
	end := first.Add(2 * pauses * time.Second)
	for tick := first; tick.Before(end); tick = tick.Add(2 * time.Second) {
		time.Sleep(time.Until(tick.Add(-50 * time.Millisecond)))
		require.NoError(t, paused.Signal(syscall.SIGSTOP))
		time.Sleep(time.Until(tick.Add(650 * time.Millisecond)))
		require.NoError(t, paused.Signal(syscall.SIGCONT))
	}

	runs := map[int64]int{} // by the second in which Lock was called
	for r := range reports {
		if r.Locked >= end.Unix() {
			break
		}
		if r.Locked >= first.Unix() {
			runs[r.Locked-first.Unix()]++
		}
	}
	for second, n := range runs {
		require.Equal(t, 1, n, "runs in second %d; all: %v", second, runs)
	}
	require.NotEmpty(t, runs)
}
