package gossip

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/admission"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

const exchangeInterval = 10 * time.Second

// otherStore is valid, but belongs to no member.
const otherStore = catalog.StoreID("0123456789abcdef0123456789abcdef")

// cluster holds the stores of three members, which are not running.
type cluster struct {
	t       *testing.T
	network *memnet.Network
	catalog *catalog.Catalog
	dirs    map[catalog.NodeID]string
	seeds   []string // of the nodes that start later

	schedulingDelay time.Duration // that all nodes report to their endpoints
}

func address(id catalog.NodeID) string { return fmt.Sprintf("node-%d:1", id) }

// withCluster runs test with a fake clock.
func withCluster(t *testing.T, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		cl := &cluster{t: t, network: memnet.New(1), dirs: map[catalog.NodeID]string{}}
		b := catalog.Bootstrap{Groups: 1, Settings: catalog.Settings{Size: 3, MaxTTL: time.Minute}}
		var round catalog.Round
		for _, node := range []catalog.NodeID{1, 2, 3} {
			id, err := datadir.Options{}.Open(t.TempDir(), "test", node)
			require.NoError(t, err)
			require.NoError(t, id.Close())
			cl.dirs[node] = id.Dir
			report := catalog.Report{Address: address(node), Store: id.State().Store}
			round.Answers = append(round.Answers, catalog.Answer{Node: node, Report: report, Config: b})
		}
		var err error
		cl.catalog, err = round.Propose(1)
		require.NoError(t, err)
		test(t, cl)
	})
}

// node is one start of a member.
type node struct {
	*Gate
	t        *testing.T
	id       *datadir.Identity
	frames   chan string // received by Raft
	offered  atomic.Pointer[catalog.Catalog]
	rejected atomic.Pointer[netstream.RejectedError]
	log      testutil.Buffer
	stop     func()
	down     sync.Map // arguments of OnDown
}

func (n *node) closedAt(peer catalog.NodeID) time.Time {
	closed, _ := n.down.LoadOrStore(peer, time.Time{})
	return closed.(time.Time)
}

// endpoint returns the endpoint of a process that claims to be node id.
func (cl *cluster) endpoint(id catalog.NodeID, at string) *netstream.Endpoint {
	endpoint, err := netstream.New(cl.t.Context(), netstream.Config{
		Identity: transport.Identity{Cluster: "test", Node: uint64(id)},
		TLS:      transport.Insecure,
		Network:  cl.network.Host(at),

		SchedulingDelay: func() time.Duration { return cl.schedulingDelay },
	})
	require.NoError(cl.t, err)
	cl.t.Cleanup(endpoint.Close)
	return endpoint
}

func (cl *cluster) start(id catalog.NodeID) *node { return cl.startAt(id, cl.dirs[id], address(id)) }

func (cl *cluster) startAt(id catalog.NodeID, dir, at string) *node {
	return cl.startAdvertising(id, dir, at, at)
}

// startAdvertising starts a node with cl.catalog and waits for its first exchanges. The node
// listens at one address, and tells its peers to use the other.
func (cl *cluster) startAdvertising(id catalog.NodeID, dir, at, advertised string) *node {
	t, c := cl.t, cl.catalog
	n := &node{t: t, frames: make(chan string, 10)}
	var err error
	n.id, err = datadir.Options{}.Open(dir, "test", id)
	require.NoError(t, err)
	n.update(func(s *datadir.State) {
		s.SetCatalog(c)
		s.Started = 1
	})
	s := n.id.State()
	endpoint := cl.endpoint(id, at)
	report := catalog.Report{Address: advertised, Store: s.Store, WasAdmitted: s.WasAdmitted, Cluster: c.ID, Version: c.Version}
	report.Ephemeral = c.Members[0].Ephemeral
	n.Gate = New(Config{
		Clocks:        clock.NewPeerClocks(time.Now),
		Identity:      n.id,
		Address:       NewAddress(advertised, at),
		Seeds:         NewSeeds(cl.seeds),
		Bootstrap:     catalog.Bootstrap{Settings: c.Settings, Groups: len(c.Groups)},
		Endpoint:      endpoint,
		RetryInterval: time.Second / 4, ExchangeInterval: exchangeInterval,
		OnCatalog: n.offered.Store, OnRetire: func(d catalog.Decision) { n.offered.Store(d.Join) }, Offered: n.offered.Load,
		OnChange: func() {}, OnRejected: n.rejected.Store,
		OnDown:  func(peer catalog.NodeID, closed time.Time) { n.down.Store(peer, closed) },
		Explain: func(r *netstream.RejectedError) error { return r },
		Logger:  slog.New(slog.NewTextHandler(&n.log, nil)),
	}, report)
	n.HandleRaft(func(_ *netstream.Stream, _ string, frame []byte) error {
		n.frames <- string(frame)
		return nil
	})
	_, err = endpoint.Listen(t.Context(), at)
	require.NoError(t, err)
	endpoint.Serve(func(request *netstream.Request) {
		switch request.Service {
		case protocol.ServiceSeeds:
			n.ServeSeeds(request)
		case protocol.ServiceReports:
			n.ServeReports(request)
		default:
			n.ServeRaft(request)
		}
	})
	n.stop = sync.OnceFunc(func() {
		endpoint.Close()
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
	synctest.Sleep(time.Second)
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

func (n *node) dialRaft(to catalog.NodeID) (*netstream.Stream, error) {
	return n.DialRaft(n.t.Context(), address(to), protocol.ServiceRaft)
}

// exchanges returns the number of exchanges that n has begun with a peer.
func (n *node) exchanges(peer catalog.NodeID) uint64 {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.peers[peer].started
}

// receives reports whether a frame that is sent on stream reaches n's Raft node.
func (n *node) receives(stream *netstream.Stream) bool {
	_ = stream.Send([]byte("vote"))
	settle()
	return len(n.frames) > 0 && <-n.frames == "vote"
}

// codeOf returns the code of a rejection, or 0.
func codeOf(err error) netstream.Code {
	var rejected *netstream.RejectedError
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
		type dialer struct {
			node catalog.NodeID
			admission.Introduction
		}
		for _, tc := range []struct {
			name   string
			change func(*dialer)
			want   netstream.Code
		}{
			{"older incarnation", func(d *dialer) { d.Incarnation-- }, protocol.CodeStaleDataDir},
			{"other boot ID", func(d *dialer) { d.BootID = uuid.New() }, protocol.CodeStaleDataDir},
			{"other directory", func(d *dialer) { d.Store = otherStore }, protocol.CodeDirectory},
			{"malformed directory", func(d *dialer) { d.Store = "xyz" }, netstream.CodeHandshake},
			{"no incarnation", func(d *dialer) { d.Incarnation = 0 }, netstream.CodeHandshake},
			{"directory of another member", func(d *dialer) { d.node = 3 }, protocol.CodeDirectory},
			{"not a member", func(d *dialer) { d.node = 9 }, protocol.CodeDirectory},
			{"itself", func(d *dialer) { *d = dialer{1, one.introduction()} }, protocol.CodeDirectory},
			{"recorded start", func(*dialer) {}, 0},
			{"restarted copy", func(d *dialer) {
				d.Incarnation++
				d.Earlier = []uuid.UUID{uuid.New()}
			}, protocol.CodeStaleDataDir},
			{"next start without a report", func(d *dialer) {
				d.Incarnation++
				d.Earlier = []uuid.UUID{d.BootID}
			}, protocol.CodeUnconfirmed},
		} {
			d := dialer{2, two.introduction()}
			tc.change(&d)
			data, err := cbor.Marshal(d.Introduction)
			require.NoError(t, err)
			for _, service := range []string{protocol.ServiceRaft, protocol.ServiceSnapshot} {
				_, _, err = cl.endpoint(d.node, "dialer:1").Dial(t.Context(), address(1), service, data)
				require.Equal(t, tc.want, codeOf(err), tc.name)
				require.Equal(t, tc.want == 0, err == nil, "%s: %v", tc.name, err)
			}
		}

		require.NoError(t, os.Mkdir(filepath.Join(one.id.Path, "identity.json.new"), 0o700))
		require.Equal(t, protocol.CodeStorage, codeOf(cl.start(2).Rejection(1)))
		require.Contains(t, one.log.String(), "cannot persist peer record")
	})
}

// The dialer sends its log and its votes on the stream, so it must admit the listener too.
func TestDialRaft_AdmitsListener(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one := cl.start(1)
		backup := cl.copyDir(2)
		cl.start(2).stop()
		cl.start(2).stop()
		for dir, want := range map[string]netstream.Code{backup: protocol.CodeStaleDataDir, t.TempDir(): protocol.CodeDirectory} {
			cl.network.Partition(address(2), address(1)) // node 2 would stop if it learned of the rejection
			two := cl.startAt(2, dir, address(2))
			_, err := one.dialRaft(2)
			var rejected *netstream.RejectedError
			require.ErrorAs(t, err, &rejected)
			require.Equal(t, want, rejected.Code)
			require.False(t, rejected.ByPeer)
			two.stop()
		}
	})
}

// A missing record has the zero boot ID, which a peer can claim too.
func TestGate_RemovedMemberWithZeroBootID(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		two := cl.start(2)
		data, err := cbor.Marshal(admission.Introduction{Store: cl.catalog.Members[0].Store, Incarnation: 1})
		require.NoError(t, err)
		stream, _, err := cl.endpoint(1, address(1)).Dial(t.Context(), address(2), protocol.ServiceRaft, data)
		require.NoError(t, err)
		require.True(t, two.receives(stream))
		two.update(removeFirstMember)
		require.False(t, two.receives(stream))
	})
}

func TestGate_DropsFrames(t *testing.T) {
	for name, change := range map[string]func(*datadir.State){
		"before the start marker": func(s *datadir.State) { s.Started = 0 },
		"of an earlier start": func(s *datadir.State) {
			s.SetPeer(s.Catalog.Members[0].Store, datadir.Start{Incarnation: 9, BootID: uuid.New()})
		},
		"of a removed member": removeFirstMember,
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one, two := cl.start(1), cl.start(2)
				conn, err := one.dialRaft(2)
				require.NoError(t, err)
				snapshot, err := one.DialRaft(t.Context(), address(2), protocol.ServiceSnapshot)
				require.NoError(t, err)
				require.True(t, two.receives(conn) && two.receives(snapshot))
				two.update(change)
				require.False(t, two.receives(conn))
				require.False(t, two.receives(snapshot))
				_, err = snapshot.Receive(0, nil)
				require.ErrorIs(t, err, io.EOF, "the sender of a snapshot must learn of the loss")
			})
		})
	}
}

// Only node 2 can tell that node 1 runs from a copy. Once rejected, node 1 must also
// stop communicating with node 3.
func TestGate_RejectedCopyStopsAllTraffic(t *testing.T) {
	for _, starts := range []int{1, 2} {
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
			require.Equal(t, protocol.CodeStaleDataDir, codeOf(one.rejected.Load()))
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

// A node replaces its store after a permanent rejection, so only a member's current
// store may cause one.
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
				s.SetPeer(one.id.State().Store, datadir.Start{Incarnation: 9})
			})
			one = cl.start(1)
			require.ErrorIs(t, one.Peers()[0].Err, netstream.ErrRejected)
			require.Nil(t, one.rejected.Load())
		})
	}
}

func removeFirstMember(s *datadir.State) {
	c := *s.Catalog
	c.Members = c.Members[1:]
	c.Groups = []catalog.Group{{Replicas: c.Groups[0].Replicas[1:]}}
	s.SetCatalog(&c)
}
