package admission

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// copyOf copies a directory that is not in use.
func copyOf(t *testing.T, dir string) string {
	t.Helper()
	to := t.TempDir()
	require.NoError(t, os.CopyFS(to, os.DirFS(dir)))
	return to
}

func TestGate_Admit(t *testing.T) {
	cl := newCluster(t)
	n := cl.open(1, t.TempDir())
	defer n.closeIdentity()
	peer := func(node uint64, change func(*transport.Peer)) transport.Peer {
		p := transport.Peer{Accepted: true, Hello: transport.Hello{
			Node: node, Directory: [16]byte{byte(node)}, Incarnation: 5, BootID: [16]byte{9},
		}}
		change(&p)
		return p
	}
	same := func(*transport.Peer) {}
	for _, c := range []struct {
		name   string
		peer   transport.Peer
		code   transport.Code // 0 if accepted
		reason string
	}{
		{"new peer", peer(2, same), 0, ""},
		{"same incarnation", peer(2, same), 0, ""},
		{"next incarnation", peer(2, func(p *transport.Peer) { p.Incarnation, p.BootID = 6, [16]byte{10} }), 0, ""},
		{"older incarnation", peer(2, same), CodeStaleDataDir, "incarnation 5 is older than 6"},
		{"other boot ID", peer(2, func(p *transport.Peer) { p.Incarnation = 6 }), CodeDuplicateNode, "used by another process"},
		{"other directory", peer(2, func(p *transport.Peer) { p.Directory, p.Incarnation = [16]byte{77}, 1 }), CodeDirectory,
			"from 02000000000000000000000000000000 to 4d000000000000000000000000000000"},
		{"not a member", peer(9, same), CodeUnknownPeer, "node 9 is not a member"},
		{"own node ID", peer(1, same), CodeAddress, "different data directory"},
		{"own directory", peer(1, func(p *transport.Peer) { p.Directory = n.identity.Directory }), CodeDuplicateNode,
			"copy of the same data directory"},
		{"wrong node at address", peer(2, func(p *transport.Peer) {
			p.Incarnation, p.BootID, p.Accepted, p.Address = 6, [16]byte{10}, false, address(3)
		}), CodeAddress, "address node-3:1 of node 3 leads to node 2"},
		{"own node ID at address", peer(1, func(p *transport.Peer) { p.Accepted, p.Address = false, address(3) }), CodeAddress,
			"leads to node 1"},
		{"expected node at address", peer(3, func(p *transport.Peer) { p.Accepted, p.Address = false, address(3) }), 0, ""},
		{"inbound from a new address", peer(3, func(p *transport.Peer) { p.Address = "moved:1" }), 0, ""},
	} {
		err := n.gate.admit(c.peer)
		if c.code == 0 {
			require.NoError(t, err, c.name)
			continue
		}
		var rejected *transport.RejectedError
		require.ErrorAs(t, err, &rejected, c.name)
		require.Equal(t, c.code, rejected.Code, c.name)
		require.Contains(t, rejected.Reason, c.reason, c.name)
	}
	record, _ := n.identity.Peers.Lookup(2)
	require.Equal(t, statemachine.Incarnation(6), record.Incarnation, "rejected peers must not change the record")
}

// Without a durable record, the node could accept a different directory after a
// restart.
func TestGate_RejectsPeerIfRecordFails(t *testing.T) {
	cl := newCluster(t)
	dir := t.TempDir()
	n := cl.open(1, dir)
	defer n.closeIdentity()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "peers.json.new"), 0o700)) // every write fails
	err := n.gate.admit(transport.Peer{Hello: transport.Hello{Node: 2, Incarnation: 1, BootID: [16]byte{1}}})
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, CodeStorage, rejected.Code)
	_, known := n.identity.Peers.Lookup(2)
	require.False(t, known)
	require.Contains(t, n.log.String(), "cannot persist peer record")
}

func TestGate_StopsOnlyOnPermanentRejection(t *testing.T) {
	for code, permanent := range map[transport.Code]bool{
		CodeDirectory: true, CodeStaleDataDir: true, CodeDuplicateNode: true,
		CodeAddress: false, CodeUnknownPeer: false, CodeStorage: false, CodeFailed: false, transport.CodeCluster: false,
		transport.CodeCertificate: false, transport.CodeIdentity: false, transport.CodeProtocol: false,
		transport.CodeHandshake: false, transport.CodeTooManyConns: false, transport.CodeAdmit: false,
	} {
		for _, byPeer := range []bool{true, false} {
			n := newCluster(t).open(1, t.TempDir())
			for range 2 {
				peer := transport.Peer{Hello: transport.Hello{Node: 2}, Address: address(2)}
				n.gate.recordDial(address(2), &transport.RejectedError{Peer: peer, Code: code, ByPeer: byPeer})
			}
			n.closeIdentity()
			require.Equal(t, permanent && byPeer, len(n.failed) == 1, "%v, by the peer: %v", code, byPeer)
			require.LessOrEqual(t, len(n.failed), 1, "at most once")
		}
	}
}

func TestGate_IgnoresRejectionByUntrustedPeer(t *testing.T) {
	n := newCluster(t).open(1, t.TempDir())
	defer n.closeIdentity()
	record := transport.Hello{Node: 2, Directory: [16]byte{2}, Incarnation: 5, BootID: [16]byte{5}}
	require.NoError(t, n.gate.admit(transport.Peer{Hello: record, Accepted: true}))
	rejectBy := func(change func(*transport.Peer)) {
		peer := transport.Peer{Hello: record, Address: address(2)}
		change(&peer)
		n.gate.recordDial(address(2), &transport.RejectedError{Peer: peer, Code: CodeDirectory, ByPeer: true})
	}
	rejectBy(func(p *transport.Peer) { p.Node = 3 })
	rejectBy(func(p *transport.Peer) { p.Hello = transport.Hello{} })
	rejectBy(func(p *transport.Peer) { p.Directory = [16]byte{77} })
	rejectBy(func(p *transport.Peer) { p.Incarnation = 4 })
	rejectBy(func(p *transport.Peer) { p.BootID = [16]byte{77} })
	require.Empty(t, n.failed)
	rejectBy(func(*transport.Peer) {})
	require.Len(t, n.failed, 1)
}

func TestGate_PeerStates(t *testing.T) {
	n := newCluster(t).open(1, t.TempDir())
	defer n.closeIdentity()
	require.Equal(t, []PeerState{{Node: 2}, {Node: 3}}, n.gate.PeerStates())
	require.False(t, n.gate.Unreachable(3), "not dialed yet")
	errDial := errors.New("gone")
	n.gate.recordDial(address(3), errDial)
	n.gate.recordDial(address(2), nil)
	n.gate.recordDial("elsewhere:1", errDial)
	require.Equal(t, []PeerState{{Node: 2, Accepted: true}, {Node: 3, Err: errDial}}, n.gate.PeerStates())
	require.True(t, n.gate.Unreachable(3))
	require.False(t, n.gate.Unreachable(2))
	rejected := &transport.RejectedError{Code: CodeAddress, Reason: "wrong address"}
	n.gate.recordDial(address(2), rejected)
	n.gate.recordDial(address(2), rejected)
	require.Equal(t, PeerState{Node: 2, Err: rejected}, n.gate.PeerStates()[0])
	n.gate.recordDial(address(2), nil)
	require.Equal(t, PeerState{Node: 2, Accepted: true}, n.gate.PeerStates()[0])
	log := n.log.String()
	require.Equal(t, 1, strings.Count(log, "peer handshake rejected"), "%s", log)
	require.Contains(t, log, "explained: wrong address")
	require.Equal(t, 1, strings.Count(log, "peer connection restored"), "%s", log)
}

func TestGate_LogsUnreachablePeerOnce(t *testing.T) {
	n := newCluster(t).open(1, t.TempDir())
	defer n.closeIdentity()
	require.NoError(t, n.gate.admit(transport.Peer{Accepted: true, Address: "elsewhere:7", Hello: transport.Hello{
		Node: 2, Directory: [16]byte{2}, Incarnation: 1, BootID: [16]byte{2},
	}}))
	errDial := errors.New("connection refused")
	n.gate.recordDial(address(2), errDial)
	n.gate.recordDial(address(2), errDial)
	require.NotContains(t, n.log.String(), "peer unreachable")
	n.gate.peers[2].since = time.Now().Add(-unreachableLogDelay)
	n.gate.recordDial(address(2), errDial)
	n.gate.recordDial(address(2), errDial)
	log := n.log.String()
	require.Equal(t, 1, strings.Count(log, "peer unreachable"), "%s", log)
	require.Contains(t, log, "connection refused (peer advertises address elsewhere:7)")
	require.ErrorIs(t, n.gate.PeerStates()[0].Err, errDial)
	require.ErrorContains(t, n.gate.PeerStates()[0].Err, "elsewhere:7")
	n.gate.recordDial(address(2), nil)
	require.Equal(t, 1, strings.Count(n.log.String(), "peer connection restored"))
}

// Regression test for a data race. It needs the race detector.
func TestGate_HandshakeDuringFailedDial(t *testing.T) {
	n := newCluster(t).open(1, t.TempDir())
	defer n.closeIdentity()
	errDial := errors.New("connection refused")
	var wg sync.WaitGroup
	wg.Go(func() {
		for range 100 {
			assert.NoError(t, n.gate.admit(transport.Peer{Accepted: true, Address: "elsewhere:7", Hello: transport.Hello{
				Node: 2, Directory: [16]byte{2}, Incarnation: 1, BootID: [16]byte{2},
			}}))
		}
	})
	for range 100 {
		n.gate.recordDial(address(2), errDial)
		n.gate.mu.Lock()
		n.gate.peers[2].since = time.Now().Add(-unreachableLogDelay)
		n.gate.mu.Unlock()
		n.gate.recordDial(address(2), errDial)
		n.gate.recordDial(address(2), nil)
	}
	wg.Wait()
}

func TestGate_IgnoresCanceledDial(t *testing.T) {
	n := newCluster(t).open(1, t.TempDir())
	defer n.closeIdentity()
	n.gate.recordDial(address(2), nil)
	n.gate.recordDial(address(2), fmt.Errorf("dial: %w", context.Canceled))
	require.Equal(t, PeerState{Node: 2, Accepted: true}, n.gate.PeerStates()[0])
	n.gate.recordDial(address(2), context.DeadlineExceeded)
	require.Equal(t, PeerState{Node: 2, Err: context.DeadlineExceeded}, n.gate.PeerStates()[0])
}
