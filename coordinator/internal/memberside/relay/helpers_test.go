package relay

import (
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// fixture is a Server on node 1. The tests use group 1.
type fixture struct {
	*testing.T
	cluster *protocoltest.Cluster
	host    *protocoltest.Host
	network *memnet.Network
	server  *Server
	log     testutil.Buffer
}

// run runs test in a synctest bubble, which fails if goroutines leak. It then checks
// that the server has released everything.
func run(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t, cluster: protocoltest.NewCluster(1), network: memnet.New(1)}
		f.host = f.cluster.Hosts[1]
		s := NewServer(f.host, f.cluster.Config, Limits{MaxConnections: 8, MaxSessions: 4, MaxBytes: 1 << 30, MaxWatches: 1 << 15}, slog.New(slog.NewTextHandler(&f.log, nil)))
		f.server = s
		f.host.Listen(t, f.network, s.Serve)
		test(f)
		s.Stop()
		synctest.Sleep(time.Minute)
		f.equal("clients", s.Clients(), 0)
		f.equal("connections", f.connections(), 0)
		s.mu.Lock()
		entries := len(s.conns) + len(s.attached) + len(s.byMember) + len(s.rates)
		s.mu.Unlock()
		s.scheduler.mu.Lock()
		entries += len(s.scheduler.queues)
		s.scheduler.mu.Unlock()
		f.equal("map entries", entries, 0)
		f.equal("subscriptions", f.host.Subscribers(), 0)
		f.wantIdle()
	})
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) equal(name string, got, want any) {
	f.Helper()
	if !reflect.DeepEqual(got, want) {
		f.Fatalf("%s = %+v, want %+v", name, got, want)
	}
}

func (f *fixture) contains(got any, want string) {
	f.Helper()
	synctest.Wait()
	if !strings.Contains(fmt.Sprint(got), want) {
		f.Fatalf("got %q, want it to contain %q", fmt.Sprint(got), want)
	}
}

// allowConnections replaces the limit on connections. There must be none yet.
func (f *fixture) allowConnections(n int) { f.server.connections = fair.NewQuota(n, "connections", "") }

// connections returns the number of connections of clients.
func (f *fixture) connections() int {
	otherNodes, total := f.server.connections.Used(fair.Tenant{})
	return total - otherNodes
}

// fill takes all free slots of s.
func fill(s *fair.Semaphore) {
	for s.TryAcquire() {
	}
}

func (f *fixture) wantIdle() {
	f.Helper()
	synctest.Wait()
	_, watches := f.server.watches.Used(fair.Tenant{})
	f.equal("watches", watches, 0)
	f.equal("buffered bytes", f.server.buffered.Used()+f.server.receiving.Used(), 0)
}

// endpoint returns a new process with the given identity.
func (f *fixture) endpoint(self transport.Identity) *netstream.Endpoint {
	self.Cluster = protocoltest.ClusterName
	return protocoltest.NewEndpoint(f, f.network, "client", self)
}

func (f *fixture) dial(name string, node sm.NodeID, secret wire.Secret) (*remote.Conn, error) {
	return remote.Dial(f.Context(), f.endpoint(transport.Identity{Client: name}), protocoltest.Address(node), secret, "pod")
}

// hello sends any hello to the server, and returns its answer.
func (f *fixture) hello(self transport.Identity, hello any) (*netstream.Stream, wire.Welcome) {
	stream, reply, err := f.endpoint(self).Dial(f.Context(), protocoltest.Address(1), protocol.ServiceRelay, marshal(hello))
	f.must(err)
	var welcome wire.Welcome
	f.must(wire.Decode(reply, &welcome))
	return stream, welcome
}

// raw returns a stream that has completed the handshake.
func (f *fixture) raw(secret wire.Secret) *netstream.Stream {
	stream, welcome := f.hello(transport.Identity{Client: "app"}, wire.Hello{Secret: secret, Instance: "pod"})
	f.equal("refusal", welcome.Error, "")
	return stream
}

// rawSession is like raw, but also opens a session, and discards all responses.
func (f *fixture) rawSession(secret wire.Secret) *netstream.Stream {
	stream := f.raw(secret)
	go drain(stream)
	f.must(wire.Send(stream, wire.Request{Op: wire.OpAttach, Group: 1}))
	f.must(wire.Send(stream, wire.Request{Op: wire.OpPropose, Group: 1}))
	synctest.Wait()
	return stream
}

// script dials a member that answers the hello with welcome, sends frames, and disconnects after a
// second.
func (f *fixture) script(welcome []byte, frames ...[]byte) (*remote.Conn, error) {
	f.cluster.Hosts[2].Listen(f, f.network, func(request *netstream.Request) {
		stream, err := request.Accept(welcome)
		if err != nil {
			return
		}
		for _, frame := range frames {
			_ = stream.Send(frame)
		}
		time.AfterFunc(time.Second, stream.Close)
		drain(stream)
	})
	return f.dial("app", 2, wire.Secret{})
}

// drain reads a stream until it ends.
func drain(s *netstream.Stream) {
	for {
		if _, err := s.Receive(netstream.MaxFrameBytes, nil); err != nil {
			return
		}
	}
}

// recorder is a Sink.
type recorder struct {
	mu    sync.Mutex
	calls []any
}

func (r *recorder) Applied(_ sm.Index, events []sm.Event) { r.add(events) }
func (r *recorder) Installed(state sm.SessionState)       { r.add(state) }
func (r *recorder) Leader(info protocol.LeaderInfo)       { r.add(info) }
func (r *recorder) setCluster(c protocol.Cluster)         { r.add(c) }
func (r *recorder) sink(sm.GroupID) protocol.Sink         { return r }

func (r *recorder) add(call any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls = append(r.calls, call)
}

// take returns the arguments of the calls since the last take.
func (r *recorder) take() (calls []any) {
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	calls, r.calls = r.calls, nil
	return calls
}

// client is a running remote.Conn with a session.
type client struct {
	*remote.Conn
	recorder
	f    *fixture
	last sm.Batch
}

func (f *fixture) connect(secret wire.Secret) *client {
	conn, err := f.dial("app", 1, secret)
	f.must(err)
	return f.open(conn, secret)
}

// open runs conn and opens its session.
func (f *fixture) open(conn *remote.Conn, secret wire.Secret) *client {
	c := &client{Conn: conn, f: f}
	go c.Run(c.sink, c.setCluster)
	c.Attach(1)
	c.Propose(1, nil, 0, nil)
	calls := c.take()
	f.equal("calls (state, leader, events)", len(calls), 3)
	c.last = sm.Batch{Session: sm.SessionOf(calls[2].([]sm.Event)[0]), Owner: secret.Owner()}
	return c
}

func (c *client) next(commands ...sm.Command) sm.Batch {
	c.last.Number++
	c.last.Commands = commands
	return c.last
}

// commit proposes a batch and returns its events. The fake clock does not advance,
// so it fails if anything delays the client. It proposes dropped commands again.
func (c *client) commit(commands ...sm.Command) []sm.Event {
	c.f.Helper()
	events, dropped := c.commitOnce(commands...)
	if dropped > 0 {
		c.f.equal("all commands dropped", dropped == len(commands), false)
		events = append(events, c.commit(commands[len(commands)-dropped:]...)...)
	}
	return events
}

func (c *client) commitOnce(commands ...sm.Command) (events []sm.Event, dropped int) {
	c.f.Helper()
	c.Propose(1, encodeBatch(c.next(commands...)), 0, nil)
	calls := c.take()
	c.f.equal("calls", len(calls), 1)
	events = calls[0].([]sm.Event)
	return events, events[0].(sm.Applied).Dropped
}

func (c *client) query(key string) protocol.Result {
	result, err := c.Query(c.f.Context(), 1, protocol.Query{Key: &protocol.KeyQuery{Key: key, MaxWaiters: 10}})
	c.f.must(err)
	return result
}

// key returns the i-th key of a group. It is not valid UTF-8.
func key(group sm.GroupID, i int) string {
	for n := 0; ; n++ {
		if k := fmt.Sprintf("\xff%05d/%d", i, n); protocol.GroupOf(k, 2) == group {
			return k
		}
	}
}

func acquire(seq int, keys ...string) sm.Acquire {
	a := sm.Acquire{Seq: sm.Seq(seq), Wait: true, TTL: time.Minute, MaxWaiters: 1 << 20}
	for _, k := range keys {
		a.Claims = append(a.Claims, sm.Claim{Key: k, Mode: sm.Exclusive})
	}
	return a
}

func encodeBatch(b sm.Batch) []byte {
	data, err := sm.AppendBatch(nil, b)
	if err != nil {
		panic(err)
	}
	return data
}

// marshal returns a frame that holds the messages.
func marshal(messages ...any) (frame []byte) {
	for _, m := range messages {
		data, err := cbor.Marshal(m)
		if err != nil {
			panic(err)
		}
		frame = append(frame, data...)
	}
	return frame
}
