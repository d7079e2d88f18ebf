//go:build unix

package relay

import (
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/transport"
)

func TestServer_ClientsCannotExhaustFileDescriptors(t *testing.T) {
	run(t, func(f *fixture) {
		var files syscall.Rlimit
		f.must(syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files))
		f.must(syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 300, Max: files.Max}))
		s := NewServer(f.host, f.cluster.Config, Limits{MaxConnections: 8192}, f.server.logger)
		f.must(syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files))
		f.server.connections = s.connections

		for range 200 {
			f.hello(transport.Identity{Client: "app"}, wire.Hello{})
		}
		synctest.Wait()
		f.equal("connections", f.connections(), 50)
	})
}
