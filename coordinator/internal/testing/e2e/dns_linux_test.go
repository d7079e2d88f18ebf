package e2e

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"
)

// useNameServers makes Go's resolver ask the given UDP addresses in order, with its default
// timeouts. It must be called only in a process that has its own mount namespace.
func useNameServers(dir string, servers []string) error {
	// The file cannot name a port, so it lists addresses that the resolver's dialer translates.
	var conf strings.Builder
	actual := map[string]string{}
	for i, server := range servers {
		listed := fmt.Sprint("192.0.2.", i+1)
		fmt.Fprintln(&conf, "nameserver", listed)
		actual[listed+":53"] = server
	}
	path := filepath.Join(dir, fmt.Sprint("resolv.conf.", os.Getpid()))
	if err := os.WriteFile(path, []byte(conf.String()), 0o600); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := unix.Mount(path, "/etc/resolv.conf", "", unix.MS_BIND, ""); err != nil {
		return err
	}
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, actual[address])
	}}
	return nil
}

// CheckNameServers reports whether useNameServers works in this environment.
func (*Node) CheckNameServers(dir string, _ *Empty) error { return useNameServers(dir, nil) }

func startInMountNamespace(cmd *exec.Cmd) error { return startInNamespace(cmd, syscall.CLONE_NEWNS) }

// nameServer resolves every name to 127.0.0.1, unless it is silent.
type nameServer struct {
	conn    net.PacketConn
	silent  atomic.Bool
	ignored atomic.Int64 // queries
}

func newNameServer(t *testing.T) *nameServer {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	s := &nameServer{conn: conn}
	var wg sync.WaitGroup
	wg.Go(s.serve)
	t.Cleanup(func() {
		_ = conn.Close()
		wg.Wait()
	})
	return s
}

func (s *nameServer) serve() {
	buffer := make([]byte, 1500)
	for {
		n, from, err := s.conn.ReadFrom(buffer)
		if err != nil {
			return
		}
		var m dnsmessage.Message
		if s.silent.Load() || m.Unpack(buffer[:n]) != nil || len(m.Questions) != 1 {
			s.ignored.Add(1)
			continue
		}
		m.Response = true
		m.RecursionAvailable = true
		if q := m.Questions[0]; q.Type == dnsmessage.TypeA {
			m.Answers = []dnsmessage.Resource{{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Type: q.Type, Class: q.Class},
				Body:   &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}},
			}}
		}
		if response, err := m.Pack(); err == nil {
			_, _ = s.conn.WriteTo(response, from)
		}
	}
}

// With a silent first name server, every lookup takes five seconds. Members must start and
// clients connect. Once both servers are silent, the cluster must still survive its leader.
func TestNetwork_SilentNameServer(t *testing.T) {
	integration(t)
	c := newDefaultCluster(t)
	c.startCmd = startInMountNamespace
	if err := checkNamespace(t, c.startCmd, "CheckNameServers", t.TempDir()); err != nil {
		t.Skipf("a child cannot replace its name servers: %v", err)
	}
	first := newNameServer(t)
	first.silent.Store(true)
	second := newNameServer(t)
	c.config.NameServers = []string{first.conn.LocalAddr().String(), second.conn.LocalAddr().String()}
	for id, address := range c.addrs {
		c.addrs[id] = strings.Replace(address, "127.0.0.1", fmt.Sprintf("member-%d.palisade.test", id), 1)
	}
	client := c.addClient()

	start := time.Now()
	c.start(c.all()...)
	c.waitReady(c.all()...)
	leases := newCanaries(c, client)
	t.Logf("three members and a client were ready after %v", time.Since(start))
	require.NotZero(t, first.ignored.Load())

	second.silent.Store(true)
	c.leadAll(1)
	c.kill(1)
	start = time.Now()
	leases.requireRenewable(client)
	t.Logf("without DNS, the client renewed its lease %v after the leader's death", time.Since(start))
}
