package raftnode

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sort"

	"github.com/lni/dragonboat/v4"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
)

// A log is truncated after a fixed number of entries, but their sizes differ by a factor
// of thousands. These limits apply to the logs of all groups together.
const (
	maxLogBytes = 32 << 20
	// maxRetainedBytes limits the additional entries that followers need to catch up.
	maxRetainedBytes = 256 << 20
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
func (l *logLimiter) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.groups[0].snapshotDue:
			for r := range l.groups.replicas {
				l.limitEntries(r)
			}
		case <-l.store.Flushed():
			l.limitBytes()
		}
	}
}

// limitEntries requests a snapshot if r has applied Config.SnapshotEntries entries since the last
// one.
func (l *logLimiter) limitEntries(r *replica) {
	applied := r.applied()
	if applied <= r.snapshotAfter.Load() {
		return
	}
	interval := l.cfg.snapshotEntries(r.group)
	retained := l.cfg.retainedEntries(r.group)
	// A restart, an installed snapshot or limitBytes may have left a short log.
	first, _ := r.raftLog.GetRange()
	if due := first - 1 + retained + interval; applied <= due {
		r.snapshotAfter.Store(due)
		return
	}
	if l.truncate(r, applied-retained) == nil { // otherwise the next entry repeats the request
		r.snapshotAfter.Store(applied + interval)
	}
}

// truncate requests a snapshot, after which Dragonboat removes r's entries up to index, except
// those that a follower needs. It does not wait for the snapshot.
func (l *logLimiter) truncate(r *replica, index uint64) error {
	if needed, ok := r.followers.retainAfter(); ok {
		index = min(index, needed)
	}
	option := dragonboat.SnapshotOption{OverrideCompactionOverhead: true, CompactionIndex: index}
	if first, _ := r.raftLog.GetRange(); index < first {
		// A follower needs the whole log. The snapshot still limits what a restart must replay.
		option = dragonboat.SnapshotOption{OverrideCompactionOverhead: true, CompactionOverhead: keepAllEntries}
	}
	return l.engine.call(func(host *dragonboat.NodeHost) error {
		t := l.cfg.timing()
		_, err := host.RequestSnapshot(uint64(r.group), option, t.forDragonboat(t.requestTimeout()))
		return err
	})
}

// sizeFrom estimates the size of r's entries from index on.
func (l *logLimiter) sizeFrom(r *replica, index uint64) uint64 {
	return l.store.DiskUsage(uint64(r.group), uint64(r.id), index)
}

// retainedSizes returns how many bytes of each log are retained for followers.
//
// A follower never catches up if its link is slower than the writes. When the retained entries
// exceed maxRetainedBytes, the group with the most gives up its transfers, and its log is
// truncated.
func (l *logLimiter) retainedSizes(replicas []*replica) map[*replica]uint64 {
	sizes := map[*replica]uint64{}
	var total, largestSize uint64
	var largest *replica
	for _, r := range replicas {
		index, ok := r.followers.retainAfter()
		if !ok {
			continue
		}
		first, _ := r.raftLog.GetRange()
		size := l.sizeFrom(r, max(first, index+1))
		sizes[r] = size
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
		delete(sizes, largest)
	}
	return sizes
}

// limitBytes shrinks the logs to about half of maxLogBytes if they exceed it. Each log keeps the
// same fraction of its bytes, so that followers which are slightly behind need no snapshot.
//
// The entries that are retained for followers remain, and do not count toward the limit.
func (l *logLimiter) limitBytes() {
	replicas := slices.Collect(l.groups.replicas)
	retained := l.retainedSizes(replicas)
	sizes := make([]uint64, len(replicas)) // without the retained entries
	var total uint64
	for i, r := range replicas {
		first, _ := r.raftLog.GetRange()
		sizes[i] = l.sizeFrom(r, first)
		sizes[i] -= min(sizes[i], retained[r])
		total += sizes[i]
	}
	if total <= maxLogBytes {
		return
	}
	for i, r := range replicas {
		first, _ := r.raftLog.GetRange()
		size := sizes[i]
		applied := r.applied()
		// Skip a log that has no applied entry to remove. Also skip logs so small that all
		// of them together hold less than a quarter of the limit.
		if applied <= first || size < maxLogBytes/4/uint64(len(replicas)) {
			continue
		}
		keep := size * (maxLogBytes / 2) / total
		// Find the lowest index after which at most keep bytes remain. It must be below the
		// applied index, at which the snapshot is taken.
		index := first + uint64(sort.Search(int(applied-first-1), func(i int) bool { return l.sizeFrom(r, first+uint64(i)+1) <= keep }))
		_ = l.truncate(r, index) // a failed request is repeated after the log store's next flush
	}
}
