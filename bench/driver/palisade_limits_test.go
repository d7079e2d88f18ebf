package driver

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

func TestThrottledFS_LimitsOnlyTheRaftLog(t *testing.T) {
	for name, want := range map[string]time.Duration{
		"raftlog/000001.log": time.Second,
		"raftlog/000001.sst": 0,
		"store/000001.log":   0,
	} {
		synctest.Test(t, func(t *testing.T) {
			fs := throttledFS{vfs.NewMem(), &throttle{bytesPerSecond: 1000}}
			require.NoError(t, fs.MkdirAll(fs.PathDir(name), 0o755))
			file, err := fs.Create(name, vfs.WriteCategoryUnspecified)
			require.NoError(t, err)
			defer file.Close()
			time.Sleep(time.Minute) // idle time must not allow a burst
			start := time.Now()
			for range 10 {
				_, err := file.Write(make([]byte, 100))
				require.NoError(t, err)
			}
			require.InDelta(t, want, time.Since(start), float64(throttleSlack), name)
			require.Equal(t, want, fs.throttle.busy(), name)
		})
	}
}

func TestCopyDelayed_DelaysOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 15 * time.Millisecond
		sender, src := net.Pipe()
		dst, receiver := net.Pipe()
		go copyDelayed(dst, src, delay, func(d time.Duration) error {
			time.Sleep(d)
			return nil
		})
		start := time.Now()
		go func() {
			defer sender.Close()
			for i := range byte(3) {
				_, _ = sender.Write([]byte{i})
				time.Sleep(time.Millisecond)
			}
		}()
		for i := range byte(3) {
			got := make([]byte, 1)
			_, err := receiver.Read(got)
			require.NoError(t, err)
			require.Equal(t, i, got[0])
			require.Equal(t, delay+time.Duration(i)*time.Millisecond, time.Since(start))
		}
	})
}
