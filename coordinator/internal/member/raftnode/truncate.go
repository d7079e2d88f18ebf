package raftnode

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"

	"github.com/palisade-go/palisade/coordinator/internal/member/raftlog"
)

// A log is truncated after a fixed number of entries, but their sizes differ by a factor
// of thousands. These limits apply to the logs of all groups together.
const (
	busyLogBytes = 32 << 20
	// idleLogBytes applies once no memtable has filled for logIdleTime.
	idleLogBytes = 4 << 20
	logIdleTime  = 5 * time.Second
	// maxRetainedBytes limits the additional entries that followers need to catch up.
	maxRetainedBytes = 256 << 20
	// negligibleRetainedBytes is how much may be retained when an idle store's space is reclaimed.
	// A follower that has needed a snapshot counts as catching up for the rest of the term; see
	// extendRetention. It often lacks the last few entries. If logLimiter waited until it lacked
	// none, the space might never be reclaimed.
	negligibleRetainedBytes = idleLogBytes / 4
)

// keepAllEntries is the CompactionOverhead of a snapshot that removes no entry. Dragonboat keeps
// that many entries before the snapshot's index. A CompactionIndex of 0 cannot express this:
// Dragonboat takes it for unset, and removes all entries up to the snapshot.
const keepAllEntries = math.MaxUint64

// logLimiter truncates the logs, by requesting snapshots.
//
// Dragonboat could do that by the number of entries, but it would ignore the followers:
//
//  1. Leader A sends follower C a snapshot at index 100,000, which takes a minute.
//  2. Meanwhile A applies 30,000 entries, and truncates its log at index 125,000.
//  3. C installs the snapshot. It needs entry 100,001, so A sends another snapshot, and so on.
//
// logLimiter retains the entries that a follower needs while it is catching up.
type logLimiter struct {
	groups groupTable
	engine *engine
	store  *raftlog.Store
	cfg    Config
}

// run truncates the logs as needed until ctx ends.
//
// A timer starts with run, and again at each flush of the store. If no flush follows:
//
//  1. After logIdleTime, run truncates the logs to the idle limit.
//  2. While more than negligibleRetainedBytes are retained, it repeats that once per election timeout.
//  3. One election timeout after the last truncation, it reclaims the space of the removed entries.
//     The timer then stays off until the next flush.
func (l *logLimiter) run(ctx context.Context) {
	timer := time.NewTimer(logIdleTime)
	defer timer.Stop()
	truncated := false // steps 1 and 2 are complete
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.groups[0].snapshotDue:
			for r := range l.groups.replicas {
				l.limitEntries(r)
			}
		case <-l.store.Flushed():
			l.truncateLogs(ctx, busyLogBytes)
			truncated = false
			timer.Reset(logIdleTime)
		case <-timer.C:
			if !truncated {
				retaining := l.truncateLogs(ctx, idleLogBytes)
				truncated = !retaining
				timer.Reset(l.cfg.ElectionTimeout) // Dragonboat removes the entries at its next tick
			} else if err := l.store.Reclaim(); err != nil {
				l.cfg.Logger.Warn("cannot reclaim log space", "cause", err)
			}
		}
	}
}

// limitEntries requests a snapshot if r has applied Config.SnapshotEntries entries since the last
// one. It does not wait for the snapshot.
func (l *logLimiter) limitEntries(r *replica) {
	applied := r.counters.applied.Load()
	if applied <= r.snapshotAfter.Load() {
		return
	}
	interval := l.cfg.snapshotEntries(r.group)
	retained := l.cfg.retainedEntries(r.group)
	// A restart, an installed snapshot or truncateLogs may have left a short log.
	first, _ := r.raftLog.GetRange()
	if due := first - 1 + retained + interval; applied <= due {
		r.snapshotAfter.Store(due)
		return
	}
	index := applied - retained
	if needed, ok := r.followers.retainAfter(); ok {
		index = min(index, needed)
	}
	option := dragonboat.SnapshotOption{OverrideCompactionOverhead: true, CompactionIndex: index}
	if index < first { // a follower needs the whole log
		option = dragonboat.SnapshotOption{OverrideCompactionOverhead: true, CompactionOverhead: keepAllEntries}
	}
	err := l.engine.call(func(host *dragonboat.NodeHost) error {
		_, err := host.RequestSnapshot(uint64(r.group), option, l.cfg.timing().requestTimeout())
		return err
	})
	if err == nil { // otherwise the next entry repeats the request
		r.snapshotAfter.Store(applied + interval)
	}
}

// sizeFrom estimates the size of r's entries from index on.
func (l *logLimiter) sizeFrom(r *replica, index uint64) uint64 {
	return l.store.DiskUsage(uint64(r.group), uint64(r.id), index)
}

// retainedSize estimates the size of r's entries after index.
//
// sizeFrom counts whole blocks, and at least one even for an empty range. With dozens of groups,
// those blocks would exceed negligibleRetainedBytes although a follower lacks almost nothing.
// So retainedSize subtracts the estimate of the empty range after the last entry.
func (l *logLimiter) retainedSize(r *replica, index uint64) uint64 {
	first, last := r.raftLog.GetRange()
	size := l.sizeFrom(r, max(first, index+1))
	emptySize := l.sizeFrom(r, last+1)
	return size - min(size, emptySize)
}

// retainedLogs returns the index after which each log must be retained for followers, if any.
//
// A follower never catches up if its link is slower than the writes. When the retained entries
// exceed maxRetainedBytes, the group with the most gives up its transfers, and its log is truncated.
func (l *logLimiter) retainedLogs(replicas []*replica) map[*replica]uint64 {
	indexes := map[*replica]uint64{}
	var total, largestSize uint64
	var largest *replica
	for _, r := range replicas {
		index, ok := r.followers.retainAfter()
		if !ok {
			continue
		}
		indexes[r] = index
		size := l.retainedSize(r, index)
		total += size
		if size > largestSize {
			largest = r
			largestSize = size
		}
	}
	if total > cmp.Or(l.cfg.maxRetainedBytes, maxRetainedBytes) {
		l.cfg.Logger.Warn("a follower cannot catch up, because its link or disk is slower than the writes",
			"group", largest.group, "retained_bytes", largestSize)
		largest.followers.reset()
		delete(indexes, largest)
	}
	return indexes
}

// truncateLogs shrinks the logs to about half of limit if they exceed it. Each log keeps the
// same fraction of its bytes, so that followers which are slightly behind need no snapshot.
//
// The entries that are retained for followers remain, and do not count toward the limit.
// truncateLogs reports whether they exceed negligibleRetainedBytes.
func (l *logLimiter) truncateLogs(ctx context.Context, limit uint64) (retaining bool) {
	replicas := slices.Collect(l.groups.replicas)
	retained := l.retainedLogs(replicas)
	sizes := make([]uint64, len(replicas)) // without the retained entries
	var total, totalRetained uint64
	for i, r := range replicas {
		first, _ := r.raftLog.GetRange()
		sizes[i] = l.sizeFrom(r, first)
		if index, ok := retained[r]; ok {
			size := min(sizes[i], l.retainedSize(r, index))
			sizes[i] -= size
			totalRetained += size
		}
		total += sizes[i]
	}
	retaining = totalRetained > negligibleRetainedBytes
	if total <= limit {
		return retaining
	}
	ctx, cancel := context.WithTimeout(ctx, l.cfg.timing().requestTimeout()) // a stalled group must not hold up the others
	defer cancel()
	var wg sync.WaitGroup // concurrent snapshots share one pebblestore flush
	defer wg.Wait()
	for i, r := range replicas {
		first, _ := r.raftLog.GetRange()
		size := sizes[i]
		applied := r.counters.applied.Load()
		// Skip a log that has no applied entry to remove. Also skip logs so small that all
		// of them together hold less than a quarter of the limit.
		if applied <= first || size < limit/4/uint64(len(replicas)) {
			continue
		}
		keep := size * (limit / 2) / total
		// Find the lowest index after which at most keep bytes remain. It must be below the
		// applied index, at which the snapshot is taken.
		index := first + uint64(sort.Search(int(applied-first-1), func(i int) bool { return l.sizeFrom(r, first+uint64(i)+1) <= keep }))
		if needed, ok := retained[r]; ok {
			index = min(index, needed)
		}
		if index < first {
			continue
		}
		wg.Go(func() {
			// A failed request is repeated after the log store's next flush.
			_ = l.engine.call(func(host *dragonboat.NodeHost) error {
				_, err := host.SyncRequestSnapshot(ctx, uint64(r.group), dragonboat.SnapshotOption{OverrideCompactionOverhead: true, CompactionIndex: index})
				return err
			})
		})
	}
	return retaining
}
