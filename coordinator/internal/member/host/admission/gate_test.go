package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

const exchangeInterval = 10 * time.Second

// cluster holds the directories of three members, which are not running.
type cluster struct {
	t       *testing.T
	network *transport.Memory
	catalog *catalog.Catalog
	dirs    map[catalog.NodeID]string
}

func address(id catalog.NodeID) string { return fmt.Sprintf("node-%d:1", id) }

// withCluster runs test with a fake clock.
func withCluster(t *testing.T, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		cl := &cluster{t: t, network: transport.NewMemory(1), dirs: map[catalog.NodeID]string{}}
		t.Cleanup(func() { require.NoError(t, cl.network.Close()) })
		b := catalog.Bootstrap{Members: []catalog.NodeID{1, 2, 3}, Groups: 1, Settings: catalog.Settings{MaxTTL: time.Minute}}
		reports := catalog.Reports{}
		for _, node := range b.Members {
			id, err := datadir.Open(t.TempDir(), "test", node, b)
			require.NoError(t, err)
			require.NoError(t, id.Close())
			cl.dirs[node], reports[node] = id.Dir, catalog.Report{Address: address(node), Directory: id.State().Directory, Bootstrap: &b}
		}
		var err error
		cl.catalog, err = b.Propose(reports)
		require.NoError(t, err)
		cl.catalog.Version = 1
		test(t, cl)
	})
}

// node is one start of a member.
type node struct {
	*Gate
	t           *testing.T
	id          *datadir.Identity
	raftNetwork transport.Network
	frames      inbox
	offered     atomic.Pointer[catalog.Catalog]
	rejected    atomic.Pointer[transport.RejectedError]
	requests    atomic.Int64
	log         testutil.Buffer
	stop        func()
	down        sync.Map // arguments of OnDown
}

func (n *node) closedAt(peer catalog.NodeID) time.Time {
	closed, _ := n.down.LoadOrStore(peer, time.Time{})
	return closed.(time.Time)
}

type inbox chan string

func (in inbox) Receive(_ transport.Peer, _ transport.Kind, frame []byte) error {
	in <- string(frame)
	return nil
}

type countingStream struct {
	transport.Stream
	sent *atomic.Int64
}

func (s countingStream) Send(frame []byte) error {
	s.sent.Add(1)
	return s.Stream.Send(frame)
}

func (cl *cluster) start(id catalog.NodeID) *node { return cl.startAt(id, cl.dirs[id], address(id)) }

// startAt starts a node with cl.catalog and waits for its first exchanges.
func (cl *cluster) startAt(id catalog.NodeID, dir, at string) *node {
	t, c := cl.t, cl.catalog
	n := &node{t: t, frames: make(inbox, 10)}
	var err error
	n.id, err = datadir.Open(dir, "test", id, catalog.Bootstrap{})
	require.NoError(t, err)
	n.update(func(s *datadir.State) {
		s.SetCatalog(c)
		s.Started = 1
	})
	s, dialer := n.id.State(), cl.network.Dialer(transport.Identity{Node: uint64(id)}, at)
	report := catalog.Report{Address: at, Directory: s.Directory, Bound: s.Bound, Cluster: c.ID, Version: c.Version}
	n.Gate = New(Config{
		Identity:  n.id,
		Addresses: map[catalog.NodeID]string{1: address(1), 2: address(2), 3: address(3)},
		Dial: func(ctx context.Context, to string) (transport.Stream, error) {
			stream, err := dialer.DialStream(ctx, to)
			return countingStream{stream, &n.requests}, err
		},
		RetryInterval: time.Second / 4, ExchangeInterval: exchangeInterval,
		OnCatalog: n.offered.Store, OnChange: func() {}, OnRejected: n.rejected.Store,
		OnDown:  func(peer catalog.NodeID, closed time.Time) { n.down.Store(peer, closed) },
		Explain: func(r *transport.RejectedError) error { return r },
		Logger:  slog.New(slog.NewTextHandler(&n.log, nil)),
	}, report)
	inner, err := cl.network.Join(transport.Endpoint{Self: n.hello(), Admit: n.Admit, Serve: n.Serve})
	require.NoError(t, err)
	listener, err := inner.Listen(at, n.Gate)
	require.NoError(t, err)
	n.raftNetwork = n.Network(inner)
	_, err = n.raftNetwork.Listen(at, n.frames)
	require.NoError(t, err)
	n.stop = sync.OnceFunc(func() {
		require.NoError(t, listener.Close())
		n.Close()
		require.NoError(t, n.id.Close())
		settle()
	})
	t.Cleanup(n.stop)
	n.Publish(report)
	settle()
	return n
}

// settle waits long enough for exchanges and retries, but not for a periodic exchange.
func settle() {
	time.Sleep(time.Second)
	synctest.Wait()
}

func (cl *cluster) copyDir(id catalog.NodeID) string {
	dir := cl.t.TempDir()
	require.NoError(cl.t, os.CopyFS(dir, os.DirFS(cl.dirs[id])))
	return dir
}

// changeCatalog changes the catalog of the nodes that start later.
func (cl *cluster) changeCatalog(change func(*catalog.Catalog)) {
	c, err := catalog.Decode(cl.catalog.Encode())
	require.NoError(cl.t, err)
	change(c)
	cl.catalog = c
}

func (n *node) update(change func(*datadir.State)) {
	require.NoError(n.t, n.id.Update(func(s *datadir.State) bool {
		change(s)
		return true
	}))
}

func (n *node) hello() transport.Hello {
	return transport.Hello{
		ClusterID: [32]byte{1}, Node: uint64(n.node), Directory: n.id.State().RawDirectory(),
		Incarnation: n.id.Incarnation, BootID: n.id.BootID, Protocol: transport.Versions{Lowest: 1, Highest: 1},
	}
}

func (n *node) dialRaft(to catalog.NodeID) (transport.Conn, error) {
	return n.raftNetwork.Dial(n.t.Context(), address(n.node), address(to), transport.KindRaft)
}

// receives reports whether a frame that is sent on conn reaches n's Raft node.
func (n *node) receives(conn transport.Conn) bool {
	_ = conn.Send([]byte("vote"))
	settle()
	return len(n.frames) > 0 && <-n.frames == "vote"
}

// codeOf returns the code of a rejection, or 0.
func codeOf(err error) transport.Code {
	var rejected *transport.RejectedError
	if errors.As(err, &rejected) && rejected != nil {
		return rejected.Code
	}
	return 0
}

func TestGate_Admit(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, two := cl.start(1), cl.start(2)
		two.stop()
		one.stop()
		one = cl.start(1) // the record of node 2 must be durable
		for _, tc := range []struct {
			name   string
			change func(*transport.Hello)
			want   transport.Code
		}{
			{"older incarnation", func(h *transport.Hello) { h.Incarnation-- }, protocol.CodeStaleDataDir},
			{"other boot ID", func(h *transport.Hello) { h.BootID = uuid.New() }, protocol.CodeDuplicateNode},
			{"other directory", func(h *transport.Hello) { h.Directory = uuid.New() }, protocol.CodeDirectory},
			{"directory of another member", func(h *transport.Hello) { h.Node = 3 }, protocol.CodeDirectory},
			{"not a member", func(h *transport.Hello) { h.Node = 9 }, protocol.CodeDirectory},
			{"itself", func(h *transport.Hello) { *h = one.hello() }, protocol.CodeDirectory},
			{"recorded start", func(*transport.Hello) {}, 0},
			{"next start", func(h *transport.Hello) { h.Incarnation++ }, 0},
			{"previous start", func(*transport.Hello) {}, protocol.CodeStaleDataDir},
			{"record cannot be written", func(h *transport.Hello) {
				require.NoError(t, os.Mkdir(filepath.Join(one.id.Dir, "identity.json.new"), 0o700))
				h.Incarnation += 2
			}, protocol.CodeStorage},
		} {
			hello := two.hello()
			tc.change(&hello)
			require.Equal(t, tc.want, codeOf(one.Admit(transport.Peer{Hello: hello})), tc.name)
		}
		require.Contains(t, one.log.String(), "cannot persist peer record")
	})
}

func TestGate_DropsFrames(t *testing.T) {
	for name, change := range map[string]func(*datadir.State){
		"before the start marker": func(s *datadir.State) { s.Started = 0 },
		"of an earlier start": func(s *datadir.State) {
			s.SetPeer(s.Catalog.Members[0].Directory, datadir.Start{Incarnation: 9, BootID: uuid.New()})
		},
		"of a removed member": func(s *datadir.State) { s.SetCatalog(&catalog.Catalog{Members: s.Catalog.Members[1:]}) },
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one, two := cl.start(1), cl.start(2)
				conn, err := one.dialRaft(2)
				require.NoError(t, err)
				require.True(t, two.receives(conn))
				two.update(change)
				require.False(t, two.receives(conn))
				require.ErrorIs(t, two.Receive(transport.Peer{Hello: one.hello()}, transport.KindSnapshot, nil), transport.ErrClosed)
			})
		})
	}
}

// Only node 2 can tell that node 1 runs from a copy. Once rejected, node 1 must also
// stop communicating with node 3.
func TestGate_RejectedCopyStopsAllTraffic(t *testing.T) {
	for starts, want := range map[int]transport.Code{1: protocol.CodeDuplicateNode, 2: protocol.CodeStaleDataDir} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			two, backup := cl.start(2), cl.copyDir(1)
			for range starts {
				cl.start(1).stop()
			}
			cl.network.Isolate(address(2))
			one, three := cl.startAt(1, backup, address(1)), cl.start(3)
			out, err := one.dialRaft(3)
			require.NoError(t, err)
			in, err := three.dialRaft(1)
			require.NoError(t, err)
			require.True(t, three.receives(out) && one.receives(in))

			cl.network.HealAll()
			time.Sleep(exchangeInterval)
			require.Equal(t, want, codeOf(one.rejected.Load()))
			require.False(t, three.receives(out) || one.receives(in))
			_, err = one.dialRaft(3)
			require.ErrorIs(t, err, errStopped)
			_, err = three.dialRaft(1)
			require.Equal(t, protocol.CodeFailed, codeOf(err))
			require.Equal(t, protocol.CodeFailed, codeOf(three.Peers()[0].Err))
			require.Nil(t, cmp.Or(two.rejected.Load(), three.rejected.Load()))
		})
	}
}

// A node archives its data after a permanent rejection, so only a member's current
// directory may cause one.
func TestGate_IgnoresRejectionByUntrustedPeer(t *testing.T) {
	for _, wiped := range []bool{false, true} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			one, dir := cl.start(1), cl.copyDir(2)
			cl.start(2).stop()
			one.stop()
			if wiped {
				dir = t.TempDir()
			}
			cl.startAt(2, dir, address(2)).update(func(s *datadir.State) {
				s.SetPeer(one.id.State().Directory, datadir.Start{Incarnation: 9})
			})
			one = cl.start(1)
			require.ErrorIs(t, one.Peers()[0].Err, transport.ErrRejected)
			require.Nil(t, one.rejected.Load())
		})
	}
}
