package partition

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

const (
	// expiryMargin is the time beyond the TTL that a group may take to expire a lease.
	expiryMargin = time.Second
	// quietWait is how long a start may wait without a warning. The releases of a process that has
	// stopped normally arrive within that time.
	quietWait = time.Second
)

// An identity is what all starts of one process have in common.
type identity struct {
	process coordinator.Process
	value   string
}

func identityOf(h coordinator.Holder) identity {
	_, value := parseMetadata(h.Metadata)
	return identity{h.Process, value}
}

// self returns the Process that the holders of s's Coordinator have.
func (s *Set) self() coordinator.Process {
	status := s.c.Status()
	return coordinator.Process{Node: status.NodeID, Client: status.Client, Instance: status.Instance}
}

// startKey returns the key for which the starts of one process queue. It is as long as the longest
// key of a partition. If two processes get the same key, one only waits a moment for the other.
func (s *Set) startKey(id identity) string {
	sum := sha256.Sum256(fmt.Append(nil, id.process, " ", id.value))
	return fmt.Sprintf("%s/%x", s.rosterKey(), sum[:4])
}

// awaitEarlierStarts keeps a process that keeps crashing off the roster.
//
// A start that has crashed keeps its share for one TTL. If a process were killed every second, it
// would be on the roster 15 times, and the healthy processes would stop work to make room for all.
// So before a start joins:
//
//  1. It queues for a key that only this process uses. An earlier start that was killed during this
//     wait keeps its place in the queue for one TTL.
//  2. It waits until no earlier start is on the roster, and then releases that key.
//
// With step 2 alone, the process would join once in each TTL, crash, and leave its share without an
// owner for most of the time. With both, a start joins only if it lives for a TTL.
//
// The wait only serves the other processes. So it ends if the roster has none, and after any error.
// It also ends after a TTL, because what looks like an earlier start is then a live process.
func (r *runner) awaitEarlierStarts(ctx context.Context) {
	self := identity{r.self(), r.id.Value}
	isSelf := func(h coordinator.Holder) bool { return identityOf(h) == self }
	isOther := func(h coordinator.Holder) bool { return !isSelf(h) }
	mustWait := func(roster coordinator.KeyInfo) bool {
		isOnlyCall := r.process.Partitions().Calls(r.id) == 1
		return isOnlyCall && slices.ContainsFunc(roster.Holders, isOther)
	}
	roster, err := r.c.Inspect(ctx, r.rosterKey(), coordinator.WithMaxWaiters(0))
	if err != nil || !mustWait(roster) {
		return
	}

	withTTL, ttl := r.process.(bridge.OptionReader[coordinator.AcquireOption]).OnlyTTL(r.opts)
	limit := ttl + expiryMargin
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	warning := time.AfterFunc(quietWait, func() {
		r.warnings.log("waiting for the leases of an earlier start to expire; "+
			"if another running process has this name and value, pass a different value to its Run",
			"key", r.rosterKey(), "limit", limit)
	})
	defer warning.Stop()

	left := make(chan struct{}, 1)
	r.workers.Go(func() {
		defer cancel()
		for roster, err := range r.c.Watch(ctx, r.rosterKey()) {
			if err != nil || !mustWait(roster) {
				return
			}
			if !slices.ContainsFunc(roster.Holders, isSelf) {
				wait.Notify(left)
			}
		}
	})
	turn, err := r.c.Acquire(ctx, r.startKey(self), withTTL)
	if err != nil {
		return
	}
	defer turn.ReleaseAsync()
	select {
	case <-left:
	case <-ctx.Done():
	}
}
