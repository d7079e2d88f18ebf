package relay

import (
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"net"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// The limits in docs/reference/clusters.md.
const (
	documentedBytes     = 128 << 20
	documentedConnBytes = 128 << 10
)

// These tests need incomplete frames, so they write the transport's wire format themselves.
const (
	transportProtocol = "palisade/1"
	helloFrame        = 1
	dataFrame         = 3
)

func transportFrame(frameType byte, payload []byte) []byte {
	header := binary.BigEndian.AppendUint32([]byte{frameType}, uint32(len(payload)))
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	sum.Write(header)
	sum.Write(payload)
	return append(sum.Sum(header), payload...)
}

// adminName is the name of a client that is an administrator.
const adminName = "ops"

// hostile returns a connection whose hello has been sent. It uses TLS if config is not nil.
func (f *fixture) hostile(address, name string, config *tls.Config) net.Conn {
	raw, err := f.network.Host("hostile").Dial(f.Context(), address)
	f.must(err)
	f.Cleanup(func() { _ = raw.Close() })
	conn := raw
	if config == nil {
		_, err = conn.Write([]byte(transportProtocol))
		f.must(err)
	} else {
		conn = tls.Client(raw, config)
	}
	hello := map[int]any{1: protocoltest.ClusterName, 3: name, 4: name == adminName, 5: protocol.Version, 6: protocol.ServiceRelay, 7: marshal(wire.Hello{})}
	_, err = conn.Write(transportFrame(helloFrame, marshal(hello)))
	f.must(err)
	synctest.Wait()
	return conn
}

// largeBatch returns commands that fill a batch.
func largeBatch() (commands []sm.Command) {
	for i := range protocol.MaxBatchBytes / sm.MaxMetadataBytes {
		a := acquire(i+1, key(1, i))
		a.Metadata = strings.Repeat("m", sm.MaxMetadataBytes)
		commands = append(commands, a)
	}
	return commands
}

// The attackers send a byte every second, so the transport sees no fault. Each holds less memory
// than the healthy client needs for one batch.
func TestServer_ReclaimsIncompleteFrames(t *testing.T) {
	for name, attackerName := range map[string]func(int) string{
		"same_name":  func(int) string { return "app" },
		"many_names": func(i int) string { return fmt.Sprint("attacker", i) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				const limit, frameBytes = 2 << 20, 64 << 10
				f.server.receiving = fair.NewBudget(limit, fair.EvictOldest)
				f.allowConnections(1000)
				good := f.connect(victim)
				frame := transportFrame(dataFrame, make([]byte, frameBytes))
				var attackers []net.Conn
				for i := range 2 * limit / frameBytes {
					conn := f.hostile(protocoltest.Address(1), attackerName(i), nil)
					_, _ = conn.Write(frame[:frameBytes/2])
					attackers = append(attackers, conn)
				}
				for range 60 {
					time.Sleep(time.Second)
					for _, conn := range attackers {
						_, _ = conn.Write([]byte{0}) // fails once the connection is reclaimed
					}
				}
				f.equal("connections", f.connections(), 1+limit/frameBytes)
				f.contains(&f.log, "buffers for incoming frames are full")
				good.commit(largeBatch()...)
				f.must(good.Err())
			})
		})
	}
}

// One tenant has many connections, and each uses less than the healthy client.
func TestServer_ReclaimsFromLargestName(t *testing.T) {
	run(t, func(f *fixture) {
		const reads = 20
		blocked := protocol.Query{Linearizable: true}
		f.server.buffered = fair.NewBudget(4*reads*goroutineBytes, fair.EvictLargest)
		f.allowConnections(1000)
		good := f.connect(victim)
		f.host.SetLag(time.Hour)
		for range reads {
			go func() { _, _ = good.Query(f.Context(), 1, blocked) }()
		}
		for range 5 * reads {
			_, _ = f.hostile(protocoltest.Address(1), "attacker", nil).Write(transportFrame(dataFrame, queryFrame(blocked)))
		}
		f.contains(&f.log, "client buffers are full")
		f.must(good.Err())
	})
}

func TestServer_CountsStringsOfAdminRequest(t *testing.T) {
	long := strings.Repeat("x", 100<<10)
	for _, r := range []protocol.AdminRequest{
		{Change: catalog.Change{Op: catalog.Op(long)}},
		{Change: catalog.Change{By: long}},
		{Revoke: &sm.Revoke{Revocation: sm.Revocation{By: long}}},
	} {
		run(t, func(f *fixture) {
			f.host.SetLag(time.Hour)
			stream, _ := f.hello(transport.Identity{Node: 2}, wire.Hello{})
			f.must(wire.Send(stream, wire.Request{Op: wire.OpAdmin, Group: 1, ID: 1, Admin: &r}))
			synctest.Wait()
			f.equal("counted", f.server.buffered.Used() > len(long), true)
		})
	}
}

// A member certificate is valid for any node ID, and a removed node keeps its certificate.
func TestServer_NodesCountAgainstConnectionLimit(t *testing.T) {
	run(t, func(f *fixture) {
		accepted := func(node uint64) bool {
			_, welcome := f.hello(transport.Identity{Node: node}, wire.Hello{})
			return welcome.Error == ""
		}
		share := uint64(f.server.limits.MaxConnections / 2)
		for i := range share + 1 {
			f.equal("attacker accepted", accepted(100+i), i < share)
		}
		for i := range connsPerMember + 1 {
			f.equal("member accepted", accepted(2), i < connsPerMember)
		}
		f.equal("other member accepted", accepted(3), true)
		f.connect(victim).commit()
		f.equal("connections", f.connections(), 1)
	})
}

// Only a few large batches are decoded at once, and small ones do not wait for them.
func TestServer_LargeBatchWaitsForDecoding(t *testing.T) {
	run(t, func(f *fixture) {
		good, bulk := f.connect(victim), f.connect(attacker)
		fill(f.server.decoding)
		bulk.Propose(1, encodeBatch(bulk.next(largeBatch()...)), 0, nil)
		good.commit()
		f.equal("batches", len(bulk.take()), 0)
		f.server.decoding.Release()
		f.equal("batches", len(bulk.take()), 1)
	})
}

// liveBytes returns the memory that the process cannot free, including stacks.
func liveBytes() int {
	synctest.Wait()
	heap := testutil.HeapBytes()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(heap) + int(stats.StackInuse)
}

// A thousand clients use TLS, send some input, and then neither read nor write. The measurements
// include their ends of the connections.
func TestServer_MemoryIsWithinDocumentedLimit(t *testing.T) {
	testutil.Integration(t)
	if testutil.Race {
		t.Skip("the race detector enlarges stacks")
	}
	const conns = 1000
	repeat := func(count int, r wire.Request) (input []byte) {
		r.Group = 1
		for r.ID = 1; r.ID <= uint64(count); r.ID++ {
			input = append(input, transportFrame(dataFrame, marshal(r))...)
		}
		return input
	}
	largest := transportFrame(dataFrame, make([]byte, wire.MaxRequestBytes))
	blocked := protocol.Query{Linearizable: true, WaitQueues: &protocol.WaitQueuesQuery{Requests: make([]sm.OwnedLease, protocol.MaxWaitQueues)}}
	longName := &protocol.AdminRequest{Revoke: &sm.Revoke{Revocation: sm.Revocation{By: strings.Repeat("x", 300<<10)}}}
	const total = documentedBytes + conns*documentedConnBytes
	for name, tc := range map[string]struct {
		input []byte
		limit int
	}{
		"idle":             {repeat(1, wire.Request{Op: wire.OpDetach, Batch: make([]byte, 100<<10)}), conns * documentedConnBytes},
		"incomplete_frame": {largest[:len(largest)-1], documentedBytes},
		"watches":          {repeat(40, wire.Request{Op: wire.OpQuery, Query: watchFree}), total},
		"decoded_queries":  {repeat(8, wire.Request{Op: wire.OpQuery, Query: blocked}), total},
		"admin_requests":   {repeat(2, wire.Request{Op: wire.OpAdmin, Admin: longName}), total},
		"unread_responses": {repeat(3, wire.Request{Op: wire.OpQuery, Query: firstPage}), total},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				const address = "tls:1"
				ca := tlstest.NewCA(t)
				endpoint := func(self transport.Identity) (*netstream.Endpoint, transport.TLS) {
					self.Cluster = protocoltest.ClusterName
					files := ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: self.Cluster, Member: self.Node != 0, Client: self.Client, Admin: self.Admin})
					e, err := netstream.New(f.Context(), netstream.Config{Identity: self, TLS: files, Network: f.network.Host(address)})
					f.must(err)
					f.Cleanup(e.Close)
					return e, files
				}
				member, _ := endpoint(transport.Identity{Node: 1})
				_, err := member.Listen(f.Context(), address)
				f.must(err)
				member.Serve(f.server.Serve)
				f.allowConnections(4 * conns)
				f.network.SetBuffer(32 << 10) // stands for the kernel's memory, but is on the heap

				healthy, _ := endpoint(transport.Identity{Client: "app"})
				conn, err := remote.Dial(f.Context(), healthy, address, victim, "pod")
				f.must(err)
				good := f.open(conn, victim)
				commands := largeBatch()
				good.commit(commands[1:]...)
				f.host.SetLag(time.Hour)

				_, files := endpoint(transport.Identity{Client: adminName, Admin: true})
				certificate, err := tls.LoadX509KeyPair(files.CertFile, files.KeyFile)
				f.must(err)
				config := &tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{transportProtocol}, InsecureSkipVerify: true}
				before := liveBytes()
				for range conns {
					_, _ = f.hostile(address, adminName, config).Write(tc.input) // fails once the connection is reclaimed
				}
				used := liveBytes() - before
				t.Logf("%d connections remain and use %d MiB", f.connections(), used>>20)
				if used > tc.limit {
					t.Errorf("connections use %d MiB, want at most %d", used>>20, tc.limit>>20)
				}
				f.host.SetLag(0)
				good.commit(commands...)
			})
		})
	}
}
