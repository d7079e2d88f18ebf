package raftnode

import (
	"context"
	"log/slog"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"

	"github.com/palisade-go/palisade/coordinator/internal/member/raftlog"
)

// Dragonboat truncates a log after a fixed number of entries, but their sizes differ by a factor
// of thousands. These limits apply to the logs of all groups together.
const (
	busyLogBytes = 32 << 20
	// idleLogBytes applies once no memtable has filled for logIdleTime.
	idleLogBytes = 4 << 20
	logIdleTime  = 5 * time.Second
)

// logLimiter bounds the size of the log store.
type logLimiter struct {
	groups groupTable
	engine *engine
	store  *raftlog.Store
	timing timing
	log    *slog.Logger
}

// run truncates the logs as needed until ctx ends. It uses no timer while the store does
// not grow.
func (l *logLimiter) run(ctx context.Context) {
	timer := time.NewTimer(logIdleTime)
	defer timer.Stop()
	// After the last flush the timer fires twice: first to truncate the logs to the idle
	// limit, and then to reclaim the space of the removed entries.
	truncated := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.store.Flushed():
			l.truncateLogs(ctx, busyLogBytes)
			truncated = false
			timer.Reset(logIdleTime)
		case <-timer.C:
			if !truncated {
				l.truncateLogs(ctx, idleLogBytes)
				truncated = true
				timer.Reset(l.timing.election) // Dragonboat removes the entries at its next tick
			} else if err := l.store.Reclaim(); err != nil {
				l.log.Warn("cannot reclaim log space", "cause", err)
			}
		}
	}
}

// truncateLogs shrinks the logs to about half of limit if they exceed it. Each log keeps the
// same fraction of its bytes, so that followers which are slightly behind need no snapshot.
func (l *logLimiter) truncateLogs(ctx context.Context, limit uint64) {
	replicas := slices.Collect(l.groups.replicas)
	sizeFrom := func(r *replica, index uint64) uint64 {
		return l.store.DiskUsage(uint64(r.group), uint64(r.id), index)
	}
	var total uint64
	for _, r := range replicas {
		first, _ := r.raftLog.GetRange()
		total += sizeFrom(r, first)
	}
	if total <= limit {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, l.timing.requestTimeout()) // a stalled group must not hold up the others
	defer cancel()
	var wg sync.WaitGroup // concurrent snapshots share one pebblestore flush
	defer wg.Wait()
	for _, r := range replicas {
		first, _ := r.raftLog.GetRange()
		size := sizeFrom(r, first)
		applied := r.counters.applied.Load()
		// Skip a log that has no applied entry to remove. Also skip logs so small that all
		// of them together hold less than a quarter of the limit.
		if applied <= first || size < limit/4/uint64(len(replicas)) {
			continue
		}
		keep := size * (limit / 2) / total
		// Find the lowest index after which at most keep bytes remain. It must be below the
		// applied index, at which the snapshot is taken.
		index := first + uint64(sort.Search(int(applied-first-1), func(i int) bool { return sizeFrom(r, first+uint64(i)+1) <= keep }))
		wg.Go(func() {
			// A failed request is repeated after the log store's next flush.
			_ = l.engine.call(func(host *dragonboat.NodeHost) error {
				_, err := host.SyncRequestSnapshot(ctx, uint64(r.group), dragonboat.SnapshotOption{OverrideCompactionOverhead: true, CompactionIndex: index})
				return err
			})
		})
	}
}
