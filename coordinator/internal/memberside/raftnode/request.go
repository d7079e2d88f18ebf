package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// Propose submits a copy of data as one log entry of the group. It does not
// block. A timeout shorter than two ticks is raised to two ticks.
//
// The done callback runs exactly once, on any goroutine, before Close returns. It must not block or
// call Close. It receives nil if the entry was applied locally, or an error that wraps ErrClosed,
// ErrUnknownGroup or ErrNotReady. After an error, the entry may have been applied, may be applied
// later, or may be lost.
//
// The result is only a hint. The events delivered to subscribers are authoritative.
func (n *Node) Propose(group statemachine.GroupID, data []byte, timeout time.Duration, done func(error)) {
	if n == nil {
		done(unknownGroupError(group))
		return
	}
	n.engine.propose(group, data, timeout, done)
}

// LogBytes returns the size of all entries that the node has written. It does not block.
func (n *Node) LogBytes() uint64 {
	if n == nil {
		return 0
	}
	return n.writes.bytes.Load()
}

// Read performs a linearizable read: it calls fn with a state machine that
// reflects every entry committed before the call. It needs a round trip to a
// quorum, which concurrent calls share, but no log entry. It retries until ctx ends.
//
// The function runs under the replica's read lock and blocks the apply loop. It
// must be short, and must not call the Node or retain the state machine. It is
// not called if Read fails.
//
// If ctx ends, the error wraps both its cause and the error of the last attempt.
// Other errors are ErrClosed and ErrUnknownGroup.
func (n *Node) Read(ctx context.Context, group statemachine.GroupID, fn func(*statemachine.Machine)) error {
	r := n.replica(group)
	if r == nil {
		return unknownGroupError(group)
	}
	timing := n.cfg.timing()
	pause := time.NewTimer(0)
	defer pause.Stop()
	last := ErrNotReady
	var elected, committed <-chan struct{}
	for {
		// The first attempt starts at once. A later one starts after the pause, or as soon as
		// a new leader is known or has committed its first entry.
		select {
		case <-r.ctx.Done():
			return ErrClosed
		case <-ctx.Done():
		case <-pause.C:
		case <-elected:
		case <-committed:
		}
		// The select may choose the timer even though ctx has ended.
		if ctx.Err() != nil {
			return fmt.Errorf("raftnode: read group %d: %w (last attempt: %w)", group, context.Cause(ctx), last)
		}
		elected = r.leader.next()
		committed = r.firstCommit.changed.Next()
		// A new leader silently drops reads until it has committed an entry of its term. So
		// wait for that commit, but only until the leader is firstCommitWait old. After
		// that, the leader's age limits the timeout of the barrier, so that a dropped read
		// is soon repeated. The first commit takes a round trip. A follower's barrier takes two:
		// one to the leader, and one from the leader to a quorum.
		roundTrip := n.senders.roundTrip()
		firstCommitWait := timing.election/20 + roundTrip
		age := r.leader.age()
		if age < firstCommitWait && !r.firstCommit.seen(n.Leader(group).Term) {
			pause.Reset(firstCommitWait - age)
			continue
		}
		timeout := min(age+2*roundTrip, timing.requestTimeout())
		err := r.barriers.wait(ctx, func(ctx context.Context) error { return n.engine.barrier(ctx, r, timeout) })
		if err == nil {
			return r.view(fn)
		}
		if errors.Is(err, ErrClosed) {
			return err
		}
		if ctx.Err() == nil {
			last = err // an interrupted attempt must not hide the real cause
		}
		delay := timing.readRetryDelay()
		if n.Leader(group).Leader == 0 {
			delay = timing.election // thousands of clients may be waiting for the election
		}
		pause.Reset(delay)
	}
}

// View calls fn with the local state machine, which may be stale. It does not
// contact other nodes. The restrictions of Read apply to fn. The error is
// ErrUnknownGroup, or ErrClosed if the Node has just failed.
func (n *Node) View(group statemachine.GroupID, fn func(*statemachine.Machine)) error {
	r := n.replica(group)
	if r == nil {
		return unknownGroupError(group)
	}
	return r.view(fn)
}

// WaitKey blocks until the holders of key may differ from those with the given
// protocol.Key.Digest. The error is ErrClosed, ErrUnknownGroup or the cause of ctx.
func (n *Node) WaitKey(ctx context.Context, group statemachine.GroupID, key string, digest uint64) error {
	r := n.replica(group)
	if r == nil {
		return unknownGroupError(group)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(r.ctx, func() { cancel(ErrClosed) })
	defer stop()
	return r.table.WaitKey(ctx, key, digest)
}

// firstCommit detects when a leader has committed an entry of its own term. The leader drops
// reads until then, so Node.Read waits for that commit. The entry is empty and never reaches
// the state machine, so firstCommit watches the Replicate messages instead.
type firstCommit struct {
	changed wait.Signal

	mu          sync.Mutex
	term, index uint64 // first entry seen of the latest leader's term
	committed   uint64 // latest term known to have a committed entry
}

// observe records that the leader of term has replicated entries with a commit index.
func (f *firstCommit) observe(term, commit uint64, entries []raftpb.Entry) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := 0; f.term < term && i < len(entries); i++ {
		if e := &entries[i]; e.Term == term {
			f.term = e.Term
			f.index = e.Index
		}
	}
	if f.committed < term && f.term == term && commit >= f.index {
		f.committed = term
		f.changed.Broadcast()
	}
}

// seen reports whether an entry of term is known to be committed.
func (f *firstCommit) seen(term uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.committed >= term
}
