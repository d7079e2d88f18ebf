package raftnode

import (
	"bytes"
	"context"
	"errors"
	"sync"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// testNetwork is a Network that admits every member.
type testNetwork struct {
	*netstream.Endpoint

	mu      sync.RWMutex
	receive func(stream *netstream.Stream, service string, frame []byte) error
}

// listen returns the Network of a node. It uses TCP if network is nil. The caller must close it.
func listen(network *memnet.Network, node statemachine.NodeID, address string) (*testNetwork, error) {
	cfg := netstream.Config{Identity: identity(node), TLS: transport.Insecure}
	if network != nil {
		cfg.Network = network.Host(address)
	}
	endpoint, err := netstream.New(context.Background(), cfg)
	if err != nil {
		return nil, err
	}
	if _, err := endpoint.Listen(context.Background(), address); err != nil {
		endpoint.Close()
		return nil, err
	}
	n := &testNetwork{Endpoint: endpoint}
	endpoint.Serve(n.serve)
	return n, nil
}

func identity(node statemachine.NodeID) transport.Identity {
	return transport.Identity{Cluster: "test", Node: uint64(node)}
}

func (n *testNetwork) DialRaft(ctx context.Context, address, service string) (*netstream.Stream, error) {
	stream, _, err := n.Dial(ctx, address, service, nil)
	return stream, err
}

func (n *testNetwork) HandleRaft(receive func(stream *netstream.Stream, service string, frame []byte) error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.receive = receive
}

func (n *testNetwork) serve(request *netstream.Request) {
	stream, err := request.Accept(nil)
	for err == nil {
		var frame []byte
		frame, err = stream.Receive(netstream.MaxFrameBytes, nil)
		if err == nil {
			err = n.deliver(stream, request.Service, frame)
		}
	}
}

func (n *testNetwork) deliver(stream *netstream.Stream, service string, frame []byte) error {
	n.mu.RLock()
	defer n.mu.RUnlock()
	if n.receive == nil {
		return errors.New("Raft is not running")
	}
	return n.receive(stream, service, frame)
}

// tap observes each outgoing Raft message. If it returns true, the whole frame is
// withheld until send is called.
type tap func(m raftpb.Message, send func()) (withhold bool)

// intercept implements Config.Intercept.
func (tap tap) intercept(_, service string, frame []byte, send func([]byte) error) error {
	if service != protocol.ServiceRaft || FrameType(frame[0]) != FrameRaft {
		return send(frame)
	}
	var batch raftpb.MessageBatch
	if err := batch.Unmarshal(frame[1:]); err != nil {
		return err
	}
	clone := bytes.Clone(frame)
	for _, m := range batch.Requests {
		if tap(m, func() { _ = send(clone) }) {
			return nil
		}
	}
	return send(frame)
}
