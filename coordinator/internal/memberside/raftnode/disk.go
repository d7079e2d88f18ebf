package raftnode

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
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

// diskMonitor measures the free disk space; see Node.DiskSpace. While space is low, the node
// keeps appending entries.
type diskMonitor struct {
	node  *Node
	level datadir.SpaceLevel
	// checkFailed is set if the last check failed. The previous result still
	// applies.
	checkFailed bool

	free  atomic.Uint64
	class atomic.Uint32                           // a catalog.DiskLevel
	low   atomic.Pointer[protocol.DiskSpaceError] // nil if there is enough space
}

func newDiskMonitor(n *Node) *diskMonitor {
	d := &diskMonitor{node: n}
	d.check()
	return d
}

func (d *diskMonitor) run(ctx context.Context) {
	timer := time.NewTimer(minDiskCheckInterval)
	defer timer.Stop()
	for {
		timer.Reset(diskCheckInterval(d.free.Load()))
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
			d.check()
			d.node.checkSilentFailures()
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
	if class := uint32(d.level.Class()); d.class.Swap(class) != class {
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
	case changed: // space was low until this check
		d.low.Store(nil)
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

// DiskLevel classifies the free space at the last check. It never blocks.
func (n *Node) DiskLevel() catalog.DiskLevel {
	if n == nil {
		return catalog.DiskAmple
	}
	return catalog.DiskLevel(n.disk.class.Load())
}
