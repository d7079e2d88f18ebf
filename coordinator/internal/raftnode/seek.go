package raftnode

import (
	"context"
	"math/rand/v2"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// seekLeaders makes the leaders of all groups known to this node, which has just started.
// A leader at rest sends no heartbeat, so without it the node would stand for election,
// and replace leaders that are well. It does not wait.
func (n *Node) seekLeaders(ctx context.Context) {
	for _, member := range n.cfg.Members {
		if member == n.cfg.Node {
			continue
		}
		n.own.Add(1)
		go func() {
			defer n.own.Done()
			n.seekAt(ctx, member)
		}()
	}
}

// seekAt sends a member a request for a read in each group: who leads sends a heartbeat
// to everybody at once, and who does not passes it on. The engine has no such request
// here, and drops the answer. A member that is not reached may be about to start, and
// seeks then.
func (n *Node) seekAt(ctx context.Context, member statemachine.NodeID) {
	address, err := n.cfg.Resolve(member)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxDial)
	defer cancel()
	link, err := n.cfg.Network.Dial(ctx, n.cfg.Address, address, transport.KindRaft)
	if err != nil {
		return
	}
	out := outbound{link: bound(ctx, link)}
	defer out.Close()
	batch := raftpb.MessageBatch{DeploymentId: n.cfg.DeploymentID, BinVer: raftio.TransportBinVersion}
	for _, r := range n.replicas {
		batch.Requests = append(batch.Requests, raftpb.Message{
			Type: raftpb.ReadIndex, ShardID: uint64(r.group), From: uint64(n.cfg.Node), To: uint64(member),
			Hint: 1 + rand.Uint64N(1<<63), HintHigh: 1 + rand.Uint64N(1<<63),
		})
	}
	_ = out.sendBatch(batch)
}
