package raftnode

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// catchUpSender runs the catch-up streams, one for each follower with a large backlog; see
// follower.go. The receiver treats them like Raft's stream.
type catchUpSender struct {
	transport *raftTransport
	resolve   func(statemachine.NodeID) (string, error)
	timing    timing
	log       *slog.Logger
	running   sync.WaitGroup // the goroutines end with their replicas
}

// start starts the goroutine that sends the catch-up messages of r to f.
func (s *catchUpSender) start(r *replica, f *follower) {
	s.running.Go(func() {
		defer f.endCatchUp()
		ctx, cancel := transferContext(r, f)
		defer cancel()
		if err := s.run(ctx, r, f); err != nil {
			s.log.Debug("cannot send log entries", "group", r.group, "member", f.id.Node(), "cause", err)
			wait.Sleep(ctx, s.timing.election) // Dragonboat would retry at the next tick
		}
	})
}

// run sends catch-up messages until there has been none for catchUpIdleElections.
//
// No time limit suits every link, so a message is never repeated because it is late. But Dragonboat
// drops messages when it is busy, and a response can be lost. A probe therefore follows an
// unacknowledged message once per election timeout. It arrives after the message, so its response
// shows whether the follower has the entries.
func (s *catchUpSender) run(ctx context.Context, r *replica, f *follower) error {
	address, err := s.resolve(f.id.Node())
	if err != nil {
		return err
	}
	out, err := s.transport.dial(ctx, address, protocol.ServiceRaft)
	if err != nil {
		return err
	}
	defer out.Close()
	f.recordConnected()
	send := func(m raftpb.Message) error {
		return out.sendBatch(newBatch(s.transport.rules.local.deployment, []raftpb.Message{m}))
	}

	var sent *raftpb.Message
	for idle := 0; idle < catchUpIdleElections; {
		pending := f.pendingCatchUp()
		switch {
		case pending == nil:
			idle++
		case pending != sent:
			idle = 0
			err = send(*pending)
		case !slices.ContainsFunc(r.layout().Replicas, func(peer catalog.Replica) bool { return peer.ID == f.id }):
			return nil // a removed replica never responds
		default:
			f.recordProbe(pending)
			err = send(newProbeMessage(pending))
		}
		if err != nil {
			return err
		}
		sent = pending
		select {
		case <-f.wakeup:
		case <-time.After(s.timing.election):
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}
