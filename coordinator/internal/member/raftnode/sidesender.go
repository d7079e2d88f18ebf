package raftnode

import (
	"context"
	"sync"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// sideSender sends side messages, which are the messages to peers that Dragonboat did not
// create. It sends in the background and ignores errors. There are two paths:
//
//   - sendOnce dials a new connection and waits for the dial. It suits rare messages, which
//     Raft's connection would drop if a dial took longer than a tick. The rules for outgoing
//     messages do not apply.
//   - sideQueues use Raft's own connection. A ping then measures the delay that Raft's
//     messages have. Followers normally have no connection to each other, so a failover
//     suspicion also opens the one that the election needs.
type sideSender struct {
	raft       *raftTransport
	resolve    func(statemachine.NodeID) (string, error) // see Config.Resolve
	deployment uint64
	workers    *sync.WaitGroup
}

func newSideSender(cfg Config, raft *raftTransport, workers *sync.WaitGroup) *sideSender {
	return &sideSender{raft: raft, resolve: cfg.Resolve, deployment: cfg.deploymentID(), workers: workers}
}

// sendOnce sends each member its messages on a new connection. It does not block.
func (s *sideSender) sendOnce(ctx context.Context, out outbox) {
	for member, messages := range out {
		s.workers.Go(func() { s.dialAndSend(ctx, member, messages) })
	}
}

func (s *sideSender) dialAndSend(ctx context.Context, member statemachine.NodeID, messages []raftpb.Message) {
	address, err := s.resolve(member)
	if err != nil {
		return
	}
	out, err := s.raft.dial(ctx, address, protocol.ServiceRaft)
	if err != nil {
		return
	}
	defer out.Close()
	_ = out.sendBatch(newBatch(s.deployment, messages))
}

// sendQueued sends the batches in queue on Raft's connection until queue is closed.
func (s *sideSender) sendQueued(ctx context.Context, member statemachine.NodeID, queue <-chan []raftpb.Message) {
	address, err := s.resolve(member)
	if err != nil {
		return
	}
	conn, _ := s.raft.GetConnection(ctx, address) // never fails, nor does SendMessageBatch
	defer conn.Close()
	for messages := range queue {
		_ = conn.SendMessageBatch(newBatch(s.raft.rules.local.deployment, messages))
	}
}

// sideQueueBatches is the number of batches that can wait for a connection.
const sideQueueBatches = 4

// sideQueues holds one queue of side messages per key. A queue keeps the address that its
// member had when it was created. latencyMonitor keeps its queues for as long as the node
// runs, so it uses the address as the key. failoverLoop keeps them only during a failover,
// and uses the node ID. It is not safe for concurrent use.
type sideQueues[K comparable] struct {
	sender *sideSender
	queues map[K]chan []raftpb.Message
}

func newSideQueues[K comparable](sender *sideSender) *sideQueues[K] {
	return &sideQueues[K]{sender: sender, queues: map[K]chan []raftpb.Message{}}
}

// enqueue queues messages for a member. It drops them if the queue is full, so the caller
// must repeat them periodically.
func (q *sideQueues[K]) enqueue(ctx context.Context, key K, member statemachine.NodeID, messages []raftpb.Message) {
	queue := q.queues[key]
	if queue == nil {
		queue = make(chan []raftpb.Message, sideQueueBatches)
		q.queues[key] = queue
		q.sender.workers.Go(func() { q.sender.sendQueued(ctx, member, queue) })
	}
	select {
	case queue <- messages:
	default:
	}
}

// closeExcept closes the queues whose keys are not in keep. Their batches are still sent.
func (q *sideQueues[K]) closeExcept(keep map[K]bool) {
	for key, queue := range q.queues {
		if !keep[key] {
			close(queue)
			delete(q.queues, key)
		}
	}
}
