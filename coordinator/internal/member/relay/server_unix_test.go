//go:build unix

package relay

import (
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/palisade-go/palisade/coordinator/internal/testing/fakehost"
)

func TestServer_ClientsCannotExhaustFileDescriptors(t *testing.T) {
	run(t, func(f *fixture) {
		var files syscall.Rlimit
		f.must(syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files))
		f.must(syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 300, Max: files.Max}))
		s := NewServer(f.host, f.cluster.Config, Limits{MaxConnections: 8192}, f.server.logger)
		f.must(syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files))
		f.server.limits = s.limits

		var open atomic.Int32
		for range 200 {
			silent, err := f.dialer("app").DialStream(f.Context(), fakehost.Address(1))
			f.must(err)
			open.Add(1)
			go func() {
				drain(silent)
				open.Add(-1)
			}()
		}
		synctest.Wait()
		f.equal("open connections", open.Load(), int32(50+maxRefusing))
	})
}
