package admission

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator/internal/identity"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testTimeout = 3 * time.Minute

// cluster is an in-memory network for three nodes.
type cluster struct {
	t       *testing.T
	network *transport.Memory
}

func newCluster(t *testing.T) *cluster {
	network := transport.NewMemory(1)
	t.Cleanup(func() { require.NoError(t, network.Close()) })
	return &cluster{t, network}
}

// node is one incarnation of a member.
type node struct {
	cluster  *cluster
	identity *identity.Identity
	gate     *Gate
	inner    transport.Network
	outer    transport.Network
	got      chan string // received frames
	failed   chan *transport.RejectedError
	log      *strings.Builder
	stop     func()
}

func address(id statemachine.NodeID) string { return fmt.Sprintf("node-%d:1", id) }

// start opens a node, and starts listening and probing.
func (cl *cluster) start(id statemachine.NodeID, dir string) *node {
	cl.t.Helper()
	n := cl.open(id, dir)
	listener, err := n.outer.Listen(address(id), n)
	require.NoError(cl.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		n.gate.Run(ctx, n.inner)
	}()
	stopped := false
	n.stop = func() {
		if stopped {
			return
		}
		stopped = true
		cancel()
		<-done
		require.NoError(cl.t, listener.Close())
		require.NoError(cl.t, n.identity.Close())
	}
	cl.t.Cleanup(n.stop)
	return n
}

// open creates a node that neither listens nor probes.
func (cl *cluster) open(id statemachine.NodeID, dir string) *node {
	cl.t.Helper()
	ident, err := identity.Open(dir, id, identity.Bootstrap{Cluster: "test", Members: []statemachine.NodeID{1, 2, 3}})
	require.NoError(cl.t, err)
	n := &node{
		cluster: cl, identity: ident, got: make(chan string, 10), failed: make(chan *transport.RejectedError, 10), log: &strings.Builder{},
	}
	n.gate = New(Config{
		Self: transport.Hello{
			ClusterID: ident.Bootstrap.Sum(), Node: uint64(id), Directory: ident.Directory,
			Incarnation: uint64(ident.Incarnation), BootID: ident.BootID, Protocol: transport.Versions{Lowest: 1, Highest: 1},
		},
		Addresses: map[statemachine.NodeID]string{1: address(1), 2: address(2), 3: address(3)},
		Peers:     ident.Peers, RetryInterval: time.Millisecond, ProbeInterval: time.Millisecond, Logger: slog.New(slog.NewTextHandler(n.log, nil)),
		Fail:    func(r *transport.RejectedError) { n.failed <- r },
		Explain: func(r *transport.RejectedError) error { return errors.New("explained: " + r.Reason) },
	})
	n.inner, err = cl.network.Join(n.gate.Endpoint())
	require.NoError(cl.t, err)
	n.outer = n.gate.Network(n.inner)
	return n
}

// Receive implements transport.Handler.
func (n *node) Receive(_ transport.Peer, _ transport.Kind, frame []byte) error {
	n.got <- string(frame)
	return nil
}

func (n *node) dial(to statemachine.NodeID) (transport.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	return n.outer.Dial(ctx, address(n.identity.Node), address(to), transport.KindRaft)
}

// dialRejected dials a peer that rejects this node permanently. A probe may
// already have stopped the gate.
func (n *node) dialRejected(to statemachine.NodeID) {
	n.cluster.t.Helper()
	_, err := n.dial(to)
	if !errors.Is(err, errStopped) {
		require.ErrorIs(n.cluster.t, err, transport.ErrRejected)
	}
}

// send dials a node and sends one frame.
func (n *node) send(to statemachine.NodeID, frame string) {
	n.cluster.t.Helper()
	conn, err := n.dial(to)
	require.NoError(n.cluster.t, err)
	n.cluster.t.Cleanup(func() { require.NoError(n.cluster.t, conn.Close()) })
	require.NoError(n.cluster.t, conn.Send([]byte(frame)))
}

func await[T any](t *testing.T, from <-chan T, what string) T {
	t.Helper()
	select {
	case v := <-from:
		return v
	case <-time.After(testTimeout):
		require.FailNow(t, "timed out waiting for "+what)
		panic("unreachable")
	}
}

// bootstrap returns the directories of three admitted, stopped nodes.
func (cl *cluster) bootstrap() [3]string {
	var dirs [3]string
	var nodes []*node
	for i := range dirs {
		dirs[i] = cl.t.TempDir()
		nodes = append(nodes, cl.start(statemachine.NodeID(i+1), dirs[i]))
	}
	for _, n := range nodes {
		await(cl.t, n.gate.admitted, "admission")
	}
	for _, n := range nodes {
		n.stop()
	}
	return dirs
}

func TestAdmission_NewNodeWaitsForAllPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t)
		one, two := cl.start(1, t.TempDir()), cl.start(2, t.TempDir())
		one.awaitAccepted(2, true)
		require.False(t, one.gate.Admitted())
		ctx, cancel := context.WithCancel(context.Background())
		waiting := make(chan error, 1)
		go func() {
			_, err := one.outer.Dial(ctx, address(1), address(2), transport.KindRaft)
			waiting <- err
		}()
		// Bypass the sender's gate to test that the receiver drops the frame.
		conn, err := two.inner.Dial(ctx, address(2), address(1), transport.KindRaft)
		require.NoError(t, err)
		require.NoError(t, conn.Send([]byte("too early")))
		snapshot, err := two.inner.Dial(ctx, address(2), address(1), transport.KindSnapshot)
		require.NoError(t, err)
		for snapshot.Send([]byte("part")) == nil { // a snapshot chunk closes the connection
			runtime.Gosched()
		}
		cancel()
		require.ErrorIs(t, <-waiting, context.Canceled)
		synctest.Wait()

		three := cl.start(3, t.TempDir())
		for _, n := range []*node{one, two, three} {
			await(t, n.gate.admitted, "admission")
			require.True(t, n.identity.Peers.Admitted())
		}
		two.send(1, "now")
		require.Equal(t, "now", await(t, one.got, "a frame"))
		require.NoError(t, conn.Send([]byte("still")))
		require.Equal(t, "still", await(t, one.got, "a frame"))
		require.NoError(t, conn.Close())
		require.NoError(t, snapshot.Close())
	})
}

// awaitAccepted waits until the last dial to peer has the given result.
func (n *node) awaitAccepted(peer statemachine.NodeID, want bool) {
	n.cluster.t.Helper()
	require.Eventually(n.cluster.t, func() bool {
		return slices.ContainsFunc(n.gate.PeerStates(), func(s PeerState) bool { return s.Node == peer && s.Accepted == want })
	}, testTimeout, time.Millisecond)
}

func TestAdmission_RestartDoesNotWait(t *testing.T) {
	cl := newCluster(t)
	dirs := cl.bootstrap()
	one := cl.start(1, dirs[0])
	require.True(t, one.gate.Admitted())
	two := cl.start(2, dirs[1])
	one.send(2, "with node 3 away")
	require.Equal(t, "with node 3 away", await(t, two.got, "a frame"))
}

func TestAdmission_RejectsWipedNode(t *testing.T) {
	cl := newCluster(t)
	dirs := cl.bootstrap()
	// One peer with a record of the lost directory is enough.
	cl.start(1, dirs[0])
	three := cl.start(3, t.TempDir())
	rejected := await(t, three.failed, "rejection")
	require.True(t, rejected.ByPeer)
	require.Equal(t, CodeDirectory, rejected.Code)
	require.EqualValues(t, 1, rejected.Peer.Node)
	require.Contains(t, rejected.Reason, "node 3 changed its data directory")
	require.False(t, three.gate.Admitted())
	three.stop()
	again := cl.start(3, dirs[2])
	again.send(1, "with its own directory")
}

func TestAdmission_RejectsOldCopy(t *testing.T) {
	cl := newCluster(t)
	dirs := cl.bootstrap()
	two := cl.start(2, dirs[1])
	old := copyOf(t, dirs[0])
	for range 2 { // node 2 records two later incarnations
		one := cl.start(1, dirs[0])
		one.send(2, "hello")
		one.stop()
	}
	one := cl.start(1, old)
	one.dialRejected(2)
	rejected := await(t, one.failed, "rejection")
	require.Equal(t, CodeStaleDataDir, rejected.Code)
	require.Contains(t, rejected.Reason, "incarnation 2 is older than 3")
	require.Empty(t, two.failed)
}

func TestAdmission_RejectsDuplicateNode(t *testing.T) {
	cl := newCluster(t)
	dirs := cl.bootstrap()
	cl.start(2, dirs[1])
	copied := copyOf(t, dirs[0])
	one := cl.start(1, dirs[0])
	one.send(2, "the first")
	one.stop()
	second := cl.start(1, copied)
	second.dialRejected(2)
	require.Equal(t, CodeDuplicateNode, await(t, second.failed, "rejection").Code)
}

// Only node 2 can tell that node 1 runs from an old copy. Once rejected, node 1
// must also stop communicating with node 3.
func TestAdmission_RejectedNodeStopsAllTraffic(t *testing.T) {
	cl := newCluster(t)
	dirs := cl.bootstrap()
	two, three := cl.start(2, dirs[1]), cl.open(3, dirs[2])
	defer three.closeIdentity()
	listener, err := three.outer.Listen(address(3), three)
	require.NoError(t, err)
	defer listener.Close()
	old := copyOf(t, dirs[0])
	for range 2 {
		one := cl.open(1, dirs[0])
		one.send(2, "hello")
		require.Equal(t, "hello", await(t, two.got, "a frame"))
		one.closeIdentity()
	}
	one := cl.open(1, old)
	defer one.closeIdentity()
	conn, err := one.dial(3)
	require.NoError(t, err)
	require.NoError(t, conn.Send([]byte("before")))
	require.Equal(t, "before", await(t, three.got, "a frame"))
	back, err := three.dial(1)
	require.ErrorIs(t, err, transport.ErrUnreachable, "node 1 does not listen yet")
	require.Nil(t, back)
	listener, err = one.outer.Listen(address(1), one)
	require.NoError(t, err)
	defer listener.Close()
	back, err = three.dial(1)
	require.NoError(t, err)
	defer back.Close()

	one.dialRejected(2)
	require.Equal(t, CodeStaleDataDir, await(t, one.failed, "rejection").Code)
	require.ErrorIs(t, conn.Send([]byte("a vote")), errStopped)
	require.NoError(t, conn.Close())
	_, err = one.dial(3)
	require.ErrorIs(t, err, errStopped)
	for back.Send([]byte("a vote")) == nil { // until node 1 closes the connection
		runtime.Gosched()
	}
	require.Empty(t, one.got)
	_, err = three.dial(1)
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, CodeFailed, rejected.Code)
	require.Empty(t, three.failed, "CodeFailed is not permanent")
}

// A stale DNS record resolves node 2's name to node 1.
func TestAdmission_SelfConnectionIsNotFatal(t *testing.T) {
	cl := newCluster(t)
	n := cl.open(1, cl.bootstrap()[0])
	defer n.closeIdentity()
	n.gate.nodeAt = map[string]statemachine.NodeID{"name-of-2:1": 2, address(1): 1, address(3): 3}
	listener, err := n.outer.Listen("name-of-2:1", n)
	require.NoError(t, err)
	defer listener.Close()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	_, err = n.outer.Dial(ctx, address(1), "name-of-2:1", transport.KindRaft)
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, CodeAddress, rejected.Code)
	require.Contains(t, rejected.Reason, "node 1 connected to itself")
	require.Empty(t, n.failed)
}

// Node 3 was wiped and then recorded a wrong directory for node 1. Its rejection
// must not stop the real node 1.
func TestAdmission_WipedNodeCannotStopPeer(t *testing.T) {
	cl := newCluster(t)
	dirs := cl.bootstrap()
	lost := cl.start(3, t.TempDir())
	wrong := cl.start(1, t.TempDir())
	wrong.awaitAccepted(3, true)
	wrong.stop()
	one := cl.start(1, dirs[0])
	_, err := one.dial(3)
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.True(t, rejected.ByPeer)
	require.Equal(t, CodeDirectory, rejected.Code)
	require.Empty(t, one.failed)
	require.Empty(t, lost.failed, "a mutual rejection must stop neither node")
	cl.start(2, dirs[1])
	rejected = await(t, lost.failed, "rejection of node 3")
	require.Equal(t, CodeDirectory, rejected.Code)
	require.EqualValues(t, 2, rejected.Peer.Node)
}

func TestAdmission_ProbesIdlePeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t)
		dirs := cl.bootstrap()
		one, two := cl.start(1, dirs[0]), cl.start(2, dirs[1])
		one.awaitAccepted(2, true)
		two.stop()
		one.awaitAccepted(2, false)
		time.Sleep(10 * time.Millisecond) // the first failure may be an interrupted handshake
		require.ErrorIs(t, one.gate.PeerStates()[0].Err, transport.ErrUnreachable)
		cl.start(2, dirs[1])
		one.awaitAccepted(2, true)
	})
}

func TestAdmission_RejectsFramesOfOldIncarnation(t *testing.T) {
	cl := newCluster(t)
	dirs := cl.bootstrap()
	two := cl.start(2, dirs[1])
	running := copyOf(t, dirs[0])
	one := cl.start(1, dirs[0])
	conn, err := one.dial(2)
	require.NoError(t, err)
	require.NoError(t, conn.Send([]byte("in time")))
	require.Equal(t, "in time", await(t, two.got, "a frame"))
	one.stop()
	// Start the copy twice to give it the highest incarnation.
	cl.open(1, running).closeIdentity()
	cl.start(1, running).send(2, "newer")
	require.Equal(t, "newer", await(t, two.got, "a frame"))
	for conn.Send([]byte("too late")) == nil {
		runtime.Gosched()
	}
	require.Empty(t, two.got)
	require.NoError(t, conn.Close())
}

func (n *node) closeIdentity() { require.NoError(n.cluster.t, n.identity.Close()) }
