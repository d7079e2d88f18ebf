package raftnode

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// catchUpSender sends the catch-up messages of all groups; see follower.go. The receiver treats
// them like those on Raft's stream.
//
// The groups share one stream for each peer. TCP divides a link equally among connections, so a
// stream for each group would leave Raft's stream too little for its heartbeats.
type catchUpSender struct {
	cfg     Config
	senders *senders // they dial on first use, and groupWatcher stops the idle ones
	running sync.WaitGroup
}

func newCatchUpSender(cfg Config) *catchUpSender {
	ignoreLoss := func(string) {} // a follow-up detects it
	return &catchUpSender{cfg: cfg, senders: newSenders(cfg, ignoreLoss)}
}

// start sends a catch-up message from r to f. It does not block.
func (s *catchUpSender) start(r *replica, f *follower, c *catchUp) {
	s.running.Go(func() {
		defer f.abandonCatchUp(c)
		ctx, cancel := transferContext(r, f)
		defer cancel()
		s.run(ctx, r, f, c)
	})
}

// run sends the message and waits for the response.
//
// No time limit suits every link, so a message is never repeated because it is late. But Dragonboat
// drops messages when it is busy, and a stream can break. A follow-up without entries is therefore
// sent once per election timeout. It arrives after the message, so its response shows whether the
// follower has the entries.
//
// A partial acknowledgment causes the first follow-up at once. Suppose that C is syncing entry 11,
// which it knows to be committed, when A resends 11 to 20. C ignores that message and
// acknowledges 11. A would wait for an election timeout.
func (s *catchUpSender) run(ctx context.Context, r *replica, f *follower, c *catchUp) {
	address, err := s.cfg.Resolve(f.id.Node())
	if err != nil {
		return
	}
	// On a slow link, one dial or write can last for several checks of groupWatcher.
	sender, release := s.senders.hold(address)
	defer release()
	send := func(m raftpb.Message) (dialed bool) {
		var encoder batchEncoder
		encoder.encode(newBatch(s.senders.deployment, []raftpb.Message{m}), func(frame []byte) { dialed = sender.send(frame) })
		return dialed
	}
	if sender.awaitStream() == nil {
		return
	}
	c.connected.Store(true)

	for next := c.message; send(next); next = newFollowUpMessage(&c.message) {
		select {
		case <-c.answered:
			return
		case <-ctx.Done():
			return
		case <-c.partial:
		case <-time.After(s.cfg.ElectionTimeout):
		}
		if !s.mayFollowUp(r, f, address) {
			return
		}
		c.followedUp.Store(true)
	}
}

// mayFollowUp reports whether r should keep waiting for f's response from address. Without the
// response, r sends f no other entries in this term. It stops waiting in three cases:
//
//   - f was removed, and will never respond.
//   - r no longer leads. A leader that hears from nobody steps down but keeps its term. Each of its
//     follow-ups would restart f's election timer, and f would refuse to elect another leader.
//   - f has moved. Another member may now have the address, and accepts the stream.
func (s *catchUpSender) mayFollowUp(r *replica, f *follower, address string) bool {
	assigned := slices.ContainsFunc(r.layout().Replicas, func(peer catalog.Replica) bool { return peer.ID == f.id })
	_, leads := r.leader.get()
	current, err := s.cfg.Resolve(f.id.Node())
	return assigned && leads && err == nil && current == address
}

// close ends all sends and waits for them. The replicas must have stopped.
func (s *catchUpSender) close() {
	s.senders.close()
	s.running.Wait()
}
