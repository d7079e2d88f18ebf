package raftnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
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
//
// The earlier calls write their chunks to a spool file instead of the network. Dragonboat produces
// chunks on one of a few workers, which also truncate logs and install snapshots for all groups, and
// a group produces one snapshot at a time. A slow link would hold up all of that, and keep 14 MiB
// of chunks in memory for each worker.

const (
	// spoolPrefix begins the names of the spool files in Config.Dir. That directory also holds a
	// symlink that is named after the host; see datadir.go. No host name contains a "+", so
	// removeSpoolFiles cannot take the symlink for a spool file.
	spoolPrefix = "snapshot+"
	// maxSnapshotsPerPeer is the number of snapshots that a node sends to one peer at a time. Each
	// holds a chunk of 2 MiB in memory, and takes a share of the link from Raft's stream.
	maxSnapshotsPerPeer = 2
	// maxSnapshotBackoffElections limits the pause after a failed attempt, in election timeouts.
	maxSnapshotBackoffElections = 10
)

// removeSpoolFiles removes the files that a crash has left in dir.
func removeSpoolFiles(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("raftnode: read directory: %w", err)
	}
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), spoolPrefix) {
			continue
		}
		if err := os.Remove(filepath.Join(dir, entry.Name())); err != nil {
			return fmt.Errorf("raftnode: remove unsent snapshot: %w", err)
		}
	}
	return nil
}

// snapshotSender holds what the outgoing snapshots of a node share.
type snapshotSender struct {
	cfg    Config
	groups groupTable
	slots  sync.Map // statemachine.NodeID to a semaphore of maxSnapshotsPerPeer
}

func newSnapshotSender(cfg Config, groups groupTable) *snapshotSender {
	return &snapshotSender{cfg: cfg, groups: groups}
}

// GetSnapshotConnection implements raftio.ITransport. The connection dials after the last chunk.
func (t *raftTransport) GetSnapshotConnection(context.Context, string) (raftio.ISnapshotConnection, error) {
	return &outgoingSnapshot{sender: t.snapshots}, nil
}

// outgoingSnapshot is one attempt to send a snapshot. It is not safe for concurrent use.
type outgoingSnapshot struct {
	sender *snapshotSender

	// The first chunk sets either these fields, or running, or none if the replica does not lead.
	replica  *replica
	follower *follower
	spool    *os.File
	// running is closed at the end of an earlier attempt for the same follower.
	running <-chan struct{}

	frames []int // sizes of the encoded chunks in spool
	buffer []byte
	err    error // the first failure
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
		o.err = o.write(&chunk)
	}
	switch {
	case !chunk.IsLastChunk():
	case o.running != nil:
		<-o.running
	case o.follower != nil:
		o.finish()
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
	o.spool, o.err = os.CreateTemp(o.sender.cfg.Dir, spoolPrefix)
}

// write appends a chunk to the spool file.
func (o *outgoingSnapshot) write(chunk *raftpb.Chunk) error {
	frame := o.frame(chunk.Size())
	size, err := chunk.MarshalTo(frame)
	if err != nil {
		return fmt.Errorf("encode chunk: %w", err)
	}
	o.frames = append(o.frames, size)
	_, err = o.spool.Write(frame[:size])
	return err
}

// frame returns a buffer of the given size, which is valid until the next call.
func (o *outgoingSnapshot) frame(size int) []byte {
	if cap(o.buffer) < size {
		o.buffer = make([]byte, size)
	}
	return o.buffer[:size]
}

// finish sends the spool file and logs the result.
func (o *outgoingSnapshot) finish() {
	ctx, cancel := transferContext(o.replica, o.follower)
	defer cancel()
	o.buffer = nil // the transfer may have to wait for others
	start := time.Now()
	if o.err == nil {
		o.err = o.transfer(ctx)
	}

	bytes := 0
	for _, size := range o.frames {
		bytes += size
	}
	log := o.sender.cfg.Logger.With("group", o.replica.group, "member", o.follower.id.Node(), "bytes", bytes, "duration", time.Since(start))
	switch {
	case o.err == nil:
		log.Info("sent snapshot")
		o.follower.snapshotBackoff = wait.Backoff{}
		o.follower.extendRetention(o.sender.cfg.timing())
	case ctx.Err() == nil:
		log.Warn("cannot send snapshot", "cause", o.err)
		o.backOff(ctx)
	}
}

// backOff delays the end of a failed attempt. Dragonboat would otherwise start the next one within
// a heartbeat, and each writes the group's whole state to the disk.
func (o *outgoingSnapshot) backOff(ctx context.Context) {
	t := o.sender.cfg.timing()
	backoff := &o.follower.snapshotBackoff
	backoff.Base = t.tick()
	backoff.Limit = maxSnapshotBackoffElections * t.election
	wait.Sleep(ctx, backoff.Next())
}

// transfer sends the spool file and waits for the acknowledgment. It has no time limit, because
// the stream breaks if the follower stops responding.
func (o *outgoingSnapshot) transfer(ctx context.Context) error {
	node := o.follower.id.Node()
	semaphore, _ := o.sender.slots.LoadOrStore(node, make(chan struct{}, maxSnapshotsPerPeer))
	slots := semaphore.(chan struct{})
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
	case <-ctx.Done():
		return ctx.Err()
	}

	address, err := o.sender.cfg.Resolve(node)
	if err != nil {
		return err
	}
	stream, err := o.sender.cfg.Network.DialRaft(ctx, address, protocol.ServiceSnapshot)
	if err != nil {
		return err
	}
	stream.CloseOnDone(ctx)
	defer stream.Close()
	// Only Receive notices a silent peer, so it must run while the chunks are being sent.
	acknowledged := make(chan error, 1)
	go func() {
		_, err := stream.Receive(0, nil)
		acknowledged <- err
	}()
	if err := o.sendFrames(stream, address); err != nil {
		stream.Close()
		<-acknowledged
		return err
	}
	err = <-acknowledged
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("the member closed the stream without storing the snapshot; see its log: %w", err)
	}
	return err
}

func (o *outgoingSnapshot) sendFrames(stream *transport.Stream, address string) error {
	var offset int64
	for _, size := range o.frames {
		frame := o.frame(size)
		if _, err := o.spool.ReadAt(frame, offset); err != nil {
			return err
		}
		offset += int64(size)
		if err := o.sender.cfg.sendFrame(stream, address, protocol.ServiceSnapshot, frame); err != nil {
			return err
		}
	}
	return nil
}

// Close implements raftio.ISnapshotConnection.
func (o *outgoingSnapshot) Close() {
	if o.spool != nil {
		_ = o.spool.Close()
		_ = os.Remove(o.spool.Name()) // otherwise the next Open removes it
	}
	if o.follower != nil {
		o.follower.endSnapshot()
	}
}

// receiveChunk passes a chunk to Dragonboat. After the last one, Dragonboat has synced the snapshot
// and queued it for the replica ahead of all later messages. receiveChunk then calls reply with the
// acknowledgment, which is an empty frame.
func (i *inbound) receiveChunk(from transport.Identity, frame []byte, reply func([]byte) error) error {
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
	err := catchPanic(func() error {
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
