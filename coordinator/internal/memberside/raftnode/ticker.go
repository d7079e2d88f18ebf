package raftnode

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

// dragonboatTick is the tick interval in Dragonboat's configuration. It is so long that
// Dragonboat's own ticks cause no election; see raftTicker.
//
// Once a day, such a tick resets the clock of the requests to Dragonboat's lower count. A request
// that starts before our next tick may time out early, and is repeated as after any timeout.
const dragonboatTick = 24 * time.Hour

// raftTicker advances the clocks of the replicas, by one tick in each tenth of the effective
// election timeout; see clock.SchedulingMonitor. Dragonboat's own ticker cannot change its rate.
//
// It is safe for concurrent use.
type raftTicker struct {
	groups groupTable
	local  *localDelivery
	timing timing

	mu      sync.Mutex
	count   uint64 // of the ticks so far
	delayed []delayedMessage
}

type delayedMessage struct {
	raftpb.Message
	due uint64 // a value of raftTicker.count
}

// run delivers ticks until ctx ends. It does not make up for those that it misses while it waits
// for a CPU, because the messages of that time may not have been read either.
func (t *raftTicker) run(ctx context.Context) {
	interval := t.timing.tick()
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	var elapsed time.Duration // of the current tick
	var messages []raftpb.Message
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		elapsed += interval
		if length := t.timing.effective().tick(); elapsed >= length {
			elapsed %= length
			messages = t.advance(messages[:0])
			t.local.deliver(messages...)
		}
	}
}

// advance counts a tick, and appends its messages. They include the campaign of a leader that has
// stepped down too early, and the delayed messages that are due.
func (t *raftTicker) advance(messages []raftpb.Message) []raftpb.Message {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.count++
	recently := t.timing.effective().election / 2
	for r := range t.groups.replicas {
		messages = append(messages, newTickMessage(r, t.count))
		if term, early := r.leader.steppedDownEarly(recently); early && r.leader.acceptTimeoutNow(term) {
			messages = append(messages, newTimeoutNowMessage(uint64(r.group), uint64(r.id), uint64(r.id), term))
		}
	}
	for len(t.delayed) > 0 && t.delayed[0].due <= t.count {
		messages = append(messages, t.delayed[0].Message)
		t.delayed = slices.Delete(t.delayed, 0, 1)
	}
	return messages
}

// reportSnapshot tells r after an election timeout that it has finished sending a snapshot.
//
// A leader sends a follower nothing until it has that report, or the follower's response, which may
// never come. Dragonboat makes the same report, but delays it by ten of its own ticks. A leader
// starts no further snapshot for the follower meanwhile, which bounds t.delayed.
func (t *raftTicker) reportSnapshot(r *replica, follower uint64, failed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	report := newSnapshotStatusMessage(r, follower, failed)
	t.delayed = append(t.delayed, delayedMessage{Message: report, due: t.count + electionTicks})
}
