package raftnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/transport"
)

// Dragonboat considers a snapshot delivered when SendChunk has returned for its last chunk. If that
// only meant that the chunk was queued:
//
//  1. Leader A's last chunk enters a socket buffer that takes seconds to drain.
//  2. A sends follower C the entries after the snapshot. They arrive first, and C rejects them.
//  3. A sends another snapshot.
//
// So the last SendChunk returns only when C has acknowledged that it has stored the snapshot.

const (
	// maxSnapshotsPerPeer is the number of snapshots that a node sends to one peer at a time. Each
	// takes a share of the link from Raft's stream.
	maxSnapshotsPerPeer = 2
	// maxSnapshotBackoffElections limits the pause after a failed attempt, in election timeouts.
	maxSnapshotBackoffElections = 10
)

// snapshotSender holds what the outgoing snapshots of a node share.
type snapshotSender struct {
	cfg    Config
	groups groupTable
	slots  sync.Map // statemachine.NodeID to a semaphore of maxSnapshotsPerPeer
}

func newSnapshotSender(cfg Config, groups groupTable) *snapshotSender {
	return &snapshotSender{cfg: cfg, groups: groups}
}

// GetSnapshotConnection implements raftio.ITransport. The connection dials for the first chunk.
func (t *raftTransport) GetSnapshotConnection(context.Context, string) (raftio.ISnapshotConnection, error) {
	return &outgoingSnapshot{sender: t.snapshots}, nil
}

// outgoingSnapshot is one attempt to send a snapshot. It is not safe for concurrent use.
type outgoingSnapshot struct {
	sender *snapshotSender

	// The first chunk sets either these fields, or running, or none if the replica does not lead.
	replica  *replica
	follower *follower
	start    time.Time
	ctx      context.Context // ends the transfer
	cancel   context.CancelFunc
	// running is closed at the end of an earlier attempt for the same follower.
	running <-chan struct{}

	// These are set by connect.
	slots        chan struct{} // the semaphore that the attempt holds
	address      string
	stream       *netstream.Stream
	acknowledged chan error

	err error // the first failure
}

// SendChunk implements raftio.ISnapshotConnection. For the last chunk, it blocks until the follower
// has stored the snapshot or the transfer has failed.
//
// It returns no error. After one, Dragonboat would drop the messages of all groups for the peer,
// including heartbeats, for up to 1.5 s. It learns of a failure when the follower rejects the next
// entries, and then sends another snapshot.
func (o *outgoingSnapshot) SendChunk(chunk raftpb.Chunk) error {
	if chunk.ChunkId == 0 {
		o.begin(&chunk)
	}
	if o.follower != nil && o.err == nil {
		o.err = o.sender.cfg.sendFrame(o.stream, o.address, protocol.ServiceSnapshot, raftpb.MustMarshal(&chunk))
	}
	switch {
	case !chunk.IsLastChunk():
	case o.running != nil:
		<-o.running
	case o.follower != nil:
		o.finish(&chunk)
	}
	return nil
}

// begin starts a transfer, unless one to the same follower is running. Dragonboat can start a
// second one, because its reports that a snapshot was delivered are delayed and name no snapshot:
//
//  1. Leader A finishes sending snapshot 1 to follower C. The report is delayed.
//  2. C turns out to need another snapshot, and A starts to send snapshot 2.
//  3. The report arrives. A takes it for that of snapshot 2, and sends the entries that follow.
//  4. C does not have snapshot 2 yet and rejects them, so A starts snapshot 3.
//
// Snapshot 3 would compete with snapshot 2 for the link. So its chunks are discarded, and its last
// SendChunk returns when the transfer of snapshot 2 has ended.
func (o *outgoingSnapshot) begin(first *raftpb.Chunk) {
	r := o.sender.groups.find(first.ShardID, first.From)
	if r == nil {
		return
	}
	leader, leads := r.leader.get()
	if !leads {
		return
	}
	f := r.followers.get(catalog.ReplicaID(first.ReplicaID), leader.Term)
	if f == nil {
		return
	}
	o.running = f.beginSnapshot()
	if o.running != nil {
		return
	}
	o.replica = r
	o.follower = f
	o.start = time.Now()
	o.ctx, o.cancel = transferContext(r, f)
	o.err = o.connect()
}

// finish waits for the acknowledgment of the last chunk, and logs the result. It has no time limit,
// because the stream breaks if the follower stops responding.
func (o *outgoingSnapshot) finish(last *raftpb.Chunk) {
	if o.err == nil {
		o.err = <-o.acknowledged
	}
	o.disconnect()
	cfg := &o.sender.cfg
	log := cfg.Logger.With("group", o.replica.group, "member", cfg.Label(o.follower.id.Node()), "bytes", last.FileSize, "duration", time.Since(o.start))
	if o.err == nil {
		log.Info("sent snapshot")
		o.follower.snapshotBackoff = wait.Backoff{}
		o.follower.extendRetention(cfg.timing())
		return
	}
	// The follower rejects a file that is damaged or unreadable here, and would reject every
	// further attempt. This replica could not restart from that file either, so the Node fails in
	// that case.
	_, damage := raftdir.ReadSnapshot(cfg.FS, last.Filepath)
	if o.ctx.Err() != nil {
		return // the file may have been deleted with its replica
	}
	cfg.failure.set(damage)
	log.Warn("cannot send snapshot", "cause", o.err)
	o.backOff()
}

// backOff delays the end of a failed attempt. Dragonboat would otherwise start the next one within
// a heartbeat, and each reads the group's whole state from the disk.
func (o *outgoingSnapshot) backOff() {
	t := o.sender.cfg.timing()
	backoff := &o.follower.snapshotBackoff
	backoff.Base = t.tick()
	backoff.Limit = maxSnapshotBackoffElections * t.election
	wait.Sleep(o.ctx, backoff.Next())
}

// connect waits for one of the peer's slots, and opens the stream.
func (o *outgoingSnapshot) connect() (err error) {
	node := o.follower.id.Node()
	semaphore, _ := o.sender.slots.LoadOrStore(node, make(chan struct{}, maxSnapshotsPerPeer))
	slots := semaphore.(chan struct{})
	select {
	case slots <- struct{}{}:
		o.slots = slots
	case <-o.ctx.Done():
		return o.ctx.Err()
	}

	o.address, err = o.sender.cfg.Resolve(node)
	if err != nil {
		return err
	}
	o.stream, err = o.sender.cfg.Network.DialRaft(o.ctx, o.address, protocol.ServiceSnapshot)
	if err != nil {
		return err
	}
	o.stream.CloseOnDone(o.ctx)
	// Only Receive notices a silent peer, so it must run while the chunks are being sent.
	o.acknowledged = make(chan error, 1)
	go func() {
		_, err := o.stream.Receive(0, nil)
		if errors.Is(err, io.EOF) {
			err = fmt.Errorf("the member closed the stream without storing the snapshot; see its log: %w", err)
		}
		o.acknowledged <- err
	}()
	return nil
}

// disconnect releases what connect has acquired. It may be called more than once.
func (o *outgoingSnapshot) disconnect() {
	if o.stream != nil {
		o.stream.Close()
	}
	if o.slots != nil {
		<-o.slots
		o.slots = nil
	}
}

// Close implements raftio.ISnapshotConnection.
func (o *outgoingSnapshot) Close() {
	if o.follower != nil {
		o.disconnect()
		o.cancel()
		o.follower.endSnapshot()
	}
}

// receiveChunk passes a chunk to Dragonboat. After the last one, Dragonboat has synced the snapshot
// and queued it for the replica ahead of all later messages. receiveChunk then calls reply with the
// acknowledgment, which is an empty frame.
func (i *inbound) receiveChunk(from transport.Identity, frame []byte, reply func([]byte) error) error {
	var chunk raftpb.Chunk
	if err := pebbleutil.CatchPanic(func() error { return chunk.Unmarshal(frame) }); err != nil {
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
	if err := i.storeChunk(chunk); err != nil {
		return fmt.Errorf("raftnode: from %s: %w", from, err)
	}
	if chunk.IsLastChunk() {
		return reply(nil)
	}
	return nil
}

// storeChunk passes a chunk to Dragonboat, which panics if the chunk is malformed or cannot be
// written. Only the second case, in which it calls Panicf, fails the Node.
func (i *inbound) storeChunk(chunk raftpb.Chunk) error {
	err := pebbleutil.CatchPanic(func() error {
		if !i.chunks(chunk) {
			return errors.New("snapshot chunk rejected")
		}
		return nil
	})
	var fatal *fatalError
	if errors.As(err, &fatal) && !errors.Is(err, errInvalidSnapshot) {
		i.failure.set(err)
	}
	return cmp.Or(err, i.failure.err())
}
