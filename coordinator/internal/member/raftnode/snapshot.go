package raftnode

import (
	"context"
	"fmt"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/transport"
)

// GetSnapshotConnection implements raftio.ITransport.
func (t *raftTransport) GetSnapshotConnection(ctx context.Context, target string) (raftio.ISnapshotConnection, error) {
	out, err := t.dial(ctx, target, protocol.ServiceSnapshot)
	if err != nil {
		return nil, err
	}
	return out, nil
}

// SendChunk implements raftio.ISnapshotConnection.
func (o *outbound) SendChunk(chunk raftpb.Chunk) error { return o.send(&chunk) }

func (i *inbound) receiveChunk(from transport.Identity, frame []byte) error {
	var chunk raftpb.Chunk
	if err := catchPanic(func() error { return chunk.Unmarshal(frame) }); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	r, err := i.rules.incomingChunk(from, &chunk)
	if err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	if r == nil || !r.receiving.enter() {
		return fmt.Errorf("%w %d for the snapshot from %s", ErrUnknownGroup, chunk.ShardID, from)
	}
	defer r.receiving.leave()
	if !i.chunks(chunk) {
		return fmt.Errorf("raftnode: from %s: snapshot chunk rejected", from)
	}
	return nil
}
