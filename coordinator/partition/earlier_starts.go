package partition

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"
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

// startKey returns the key that the starts of one process hold while they wait. It is as long as
// the longest key of a partition. Two processes that get the same key only delay each other.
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
//  1. It takes a shared lease on a key that only this process uses. If it is killed during step 2,
//     that lease remains for one TTL.
//  2. It waits until no earlier start holds that key or the roster, and then releases the key.
//
// Without step 1, the process would join once in each TTL, crash, and leave its share without an
// owner for most of the time. With it, a start joins only if it lives for a TTL.
//
// The wait only serves the other processes. So it ends if the roster has none, and after any error.
// It also ends after a TTL, because what looks like an earlier start is then a live process.
func (r *runner) awaitEarlierStarts(ctx context.Context) {
	self := identity{r.self(), r.id.Value}
	hasOthers, hasSelf := r.readRoster(ctx, self)
	if !hasOthers {
		return
	}
	withTTL, ttl := r.process.(bridge.OptionReader[coordinator.AcquireOption]).OnlyTTL(r.opts)
	limit := ttl + expiryMargin
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	start, err := r.c.TryAcquire(ctx, r.startKey(self), withTTL, coordinator.WithShared())
	if err != nil {
		return
	}
	defer start.ReleaseAsync()

	began := time.Now()
	warn := sync.OnceFunc(func() {
		r.warnings.Log("waiting for the leases of an earlier start to expire; "+
			"if another running process has this name and value, pass a different value to its Run",
			"key", r.rosterKey(), "limit", limit)
	})
	backoff := wait.Backoff{Base: minPollInterval, Limit: maxPollInterval}
	// A second call of Run in this process is no earlier start.
	for hasOthers && r.process.Partitions().Calls(r.id) == 1 {
		if !hasSelf && !r.hasEarlierHolder(ctx, start) {
			return
		}
		if time.Since(began) > quietWait {
			warn()
		}
		if !wait.Sleep(ctx, backoff.Next()) {
			return
		}
		hasOthers, hasSelf = r.readRoster(ctx, self)
	}
}

// readRoster reports whether other processes, and starts of self, are on the roster. Both are false
// after an error.
func (r *runner) readRoster(ctx context.Context, self identity) (hasOthers, hasSelf bool) {
	roster, _ := r.c.Inspect(ctx, r.rosterKey(), coordinator.WithMaxWaiters(0))
	for _, h := range roster.Holders {
		isSelf := identityOf(h) == self
		hasSelf = hasSelf || isSelf
		hasOthers = hasOthers || !isSelf
	}
	return hasOthers, hasSelf
}

// hasEarlierHolder reports whether the key of lease has an older lease. It is false after an error.
func (r *runner) hasEarlierHolder(ctx context.Context, lease *coordinator.Lease) bool {
	info, _ := r.c.Inspect(ctx, lease.Key(), coordinator.WithMaxWaiters(0))
	return info.Holder != nil && info.Holder.Token < lease.Token()
}
