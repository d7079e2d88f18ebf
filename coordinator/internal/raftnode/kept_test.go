package raftnode

import (
	"context"
	"errors"
	"testing"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// tapes is a network on which every dial succeeds, unless it is down.
type tapes struct {
	transport.Network
	down    bool
	dialled []*tape
}

func (n *tapes) Dial(context.Context, string, string, transport.Kind) (transport.Conn, error) {
	if n.down {
		return nil, errors.New("the network is down")
	}
	link := &tape{}
	n.dialled = append(n.dialled, link)
	return link, nil
}

// The engine closes a connection over which nothing went for a minute, and asks for
// another when there is something to send.
func TestStreamsThatTheEngineCloses(t *testing.T) {
	network := &tapes{}
	addresses := map[statemachine.NodeID]string{1: "a:1", 2: "b:1"}
	factory := &linkFactory{
		network: network, address: "a:1", node: 1, members: []statemachine.NodeID{1, 2, 3},
		resolve: func(node statemachine.NodeID) (string, error) {
			if address, ok := addresses[node]; ok {
				return address, nil
			}
			return "", errors.New("nobody knows")
		},
		election: 10 * patience, replicas: atRest(1),
	}
	l := factory.Create(config.NodeHostConfig{}, func(raftpb.MessageBatch) {}, nil)
	send := func(address string) {
		connection, err := l.GetConnection(context.Background(), address)
		require.NoError(t, err)
		require.NoError(t, connection.SendMessageBatch(batchOf(1)))
		connection.Close()
	}

	send("b:1")
	send("b:1")
	require.Len(t, network.dialled, 1, "the first message after a rest must not wait for a dial")
	require.Len(t, network.dialled[0].frames, 2)
	require.Zero(t, network.dialled[0].closed)

	network.dialled[0].err = errors.New("the peer started again")
	send("b:1")
	require.Len(t, network.dialled, 2)
	require.Len(t, network.dialled[1].frames, 1, "the message goes over another link")

	network.down, network.dialled[1].err = true, errors.New("broken")
	send("b:1")
	network.down = false
	send("b:1")
	require.Len(t, network.dialled, 3, "what failed before a rest must not put off a dial after it")
	require.Len(t, network.dialled[2].frames, 1)

	addresses[2] = "b:2"
	send("b:2")
	require.Equal(t, 1, network.dialled[2].closed, "nobody is there any more")
	require.Zero(t, network.dialled[3].closed)

	require.NoError(t, l.Close())
	for _, link := range network.dialled {
		require.Equal(t, 1, link.closed)
	}
}
