package raftnode

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/member/datadir/diskspace"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// Free space is checked more often as it shrinks, so that a writer must exceed 1
// GiB/s to fill the disk between two checks. A check is cheap but wakes an idle
// process.
const (
	minDiskCheckInterval = 250 * time.Millisecond
	maxDiskCheckInterval = time.Second
	ampleFreeBytes       = 2 << 30
)

// diskCheckInterval returns the time until the next check.
func diskCheckInterval(free uint64) time.Duration {
	fraction := float64(free) / ampleFreeBytes
	return max(minDiskCheckInterval, time.Duration(min(fraction, 1)*float64(maxDiskCheckInterval)))
}

// diskMonitor transfers this node's leaderships while disk space is low.
// The node stalls on the first failed write, which would force an election.
//
// The node remains a follower and keeps appending entries. If it is elected
// again, it transfers the leadership again.
type diskMonitor struct {
	node  *Node
	level diskspace.Level
	// checkFailed is set if the last check failed. The previous result still
	// applies.
	checkFailed bool
	backoffs    transferBackoffs

	free atomic.Uint64
	low  atomic.Pointer[protocol.DiskSpaceError] // nil if there is enough space
}

func newDiskMonitor(n *Node) *diskMonitor {
	d := &diskMonitor{node: n, backoffs: make(transferBackoffs, len(n.groups))}
	d.check()
	return d
}

func (d *diskMonitor) run(ctx context.Context) {
	timer := time.NewTimer(minDiskCheckInterval)
	defer timer.Stop()
	for {
		now := time.Now()
		if d.low.Load() != nil {
			d.backoffs.transfer(ctx, d.node, func(*replica) bool { return true })
		}
		timer.Reset(alignWait(now, diskCheckInterval(d.free.Load())))
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
			d.check()
		}
	}
}

func (d *diskMonitor) check() {
	n := d.node
	free, err := n.cfg.Gauge(n.cfg.Dir)
	if err != nil {
		if !d.checkFailed {
			n.cfg.Logger.Warn("cannot determine free disk space", "dir", n.cfg.Dir, "cause", err)
		}
		d.checkFailed = true
		return
	}
	d.checkFailed = false
	d.free.Store(free)
	low, changed := d.level.Update(free)
	if changed {
		defer n.cfg.OnChange()
	}
	switch {
	case low:
		lowErr := &protocol.DiskSpaceError{Dir: n.cfg.Dir, FreeBytes: free, NeededBytes: d.level.NeededBytes()}
		d.low.Store(lowErr)
		if changed {
			n.cfg.Logger.Warn("low disk space; transferring leadership",
				"dir", lowErr.Dir, "free_bytes", lowErr.FreeBytes, "needed_bytes", lowErr.NeededBytes)
		}
	case changed:
		d.low.Store(nil)
		clear(d.backoffs)
		n.cfg.Logger.Warn("disk space recovered", "dir", n.cfg.Dir, "free_bytes", free)
	}
}

// DiskSpace returns the free bytes at the last check. While space is low, it also
// returns an error that wraps protocol.ErrDiskSpace. It never blocks.
func (n *Node) DiskSpace() (free uint64, err error) {
	if n == nil {
		return 0, nil
	}
	if low := n.disk.low.Load(); low != nil {
		err = low
	}
	return n.disk.free.Load(), err
}

const (
	// transferRetryElections is the initial time between transfer attempts, in
	// election timeouts. A failed attempt can block proposals for one timeout.
	transferRetryElections = 2
	// maxTransferBackoff caps the interval, which doubles whenever the leadership
	// returns. Without backoff, members that are all low on disk space would pass
	// the leadership around and make no progress.
	maxTransferBackoff = time.Minute
)

// transferBackoffs is indexed by group - 1.
type transferBackoffs []transferBackoff

// transfer starts the transfers that are due among the selected replicas.
func (bs transferBackoffs) transfer(ctx context.Context, n *Node, selected func(*replica) bool) {
	interval := transferRetryElections*n.cfg.ElectionTimeout + n.health.transferSlack()
	for r := range n.groups.replicas {
		if r.transfer.current.Load() != nil || !selected(r) {
			continue
		}
		if _, leads := r.leader.get(); bs[r.group-1].due(time.Now(), leads, interval) {
			n.startTransfer(ctx, r)
		}
	}
}

// transferBackoff schedules one group's leadership transfers while disk space is
// low or the node is slow.
type transferBackoff struct {
	at          time.Time // time of the last attempt, or zero
	interval    time.Duration
	transferred bool // this node lost the leadership after that attempt
}

// due reports whether to attempt a transfer now.
func (b *transferBackoff) due(now time.Time, leads bool, initial time.Duration) bool {
	switch {
	case !leads:
		b.transferred = !b.at.IsZero()
		return false
	case b.at.IsZero():
		b.interval = initial
	case now.Sub(b.at) < b.interval:
		return false
	case b.transferred:
		b.interval = min(2*b.interval, max(maxTransferBackoff, initial))
	}
	b.at, b.transferred = now, false
	return true
}
