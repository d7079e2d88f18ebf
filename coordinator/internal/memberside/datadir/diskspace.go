package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// This file detects low disk space. A member stalls on the first failed
// write, so a node must react before the disk is full.
//
// [CheckSpace] tests the free space for a new directory, and [SpaceLevel] tracks it with hysteresis
// while the node runs. Both consider only the free bytes that the file system
// reports, not inodes or user quotas.

const (
	// MinFreeBytes is the free space that a node needs to create its directory and to accept
	// new requests.
	MinFreeBytes = 256 << 20
	// ResumeFreeBytes is the free space at which a node recovers from low disk space. Pebble
	// temporarily uses up to 48 MiB when it compacts its files. With a smaller margin than that,
	// each compaction could take the node below MinFreeBytes and back.
	ResumeFreeBytes = MinFreeBytes + marginBytes
	// WarnFreeBytes is the free space below which the cluster's status warns. The warning ends
	// with the same margin.
	WarnFreeBytes = 1 << 30

	marginBytes = 64 << 20
)

// SpaceLevel tracks whether disk space is low. The zero value means that it is not.
type SpaceLevel struct{ low, scarce bool }

// Update records the current free bytes. It reports whether space is low and
// whether that has changed since the previous call.
func (l *SpaceLevel) Update(free uint64) (low, changed bool) {
	before := l.low
	l.low = free < l.NeededBytes()
	l.scarce = free < WarnFreeBytes || l.scarce && free < WarnFreeBytes+marginBytes
	return l.low, l.low != before
}

// Class returns the level as a node reports it to its peers.
func (l *SpaceLevel) Class() catalog.DiskLevel {
	switch {
	case l.low:
		return catalog.DiskLow
	case l.scarce:
		return catalog.DiskScarce
	}
	return catalog.DiskAmple
}

// NeededBytes returns the threshold for the next Update.
func (l *SpaceLevel) NeededBytes() uint64 {
	if l.low {
		return ResumeFreeBytes
	}
	return MinFreeBytes
}

// SpaceGauge returns the bytes available to an unprivileged process on the file system
// that holds dir.
type SpaceGauge func(dir string) (uint64, error)

// FreeBytes is a Gauge that asks the operating system. If dir does not exist, it
// measures the nearest existing parent.
func FreeBytes(dir string) (uint64, error) {
	for {
		usage, err := vfs.Default.GetDiskUsage(dir)
		parent := filepath.Dir(dir)
		switch {
		case err == nil:
			return available(usage), nil
		case errors.Is(err, syscall.EINTR):
			// Interrupted by one of the Go runtime's signals; retry.
		case errors.Is(err, fs.ErrNotExist) && parent != dir:
			dir = parent
		default:
			return 0, fmt.Errorf("free disk space: %w", &fs.PathError{Op: "statfs", Path: dir, Err: err})
		}
	}
}

// available returns the free bytes. Some FUSE file systems report a size of zero;
// they are treated as unlimited.
func available(usage vfs.DiskUsage) uint64 {
	if usage.TotalBytes == 0 {
		return math.MaxUint64
	}
	return usage.AvailBytes
}

// CheckSpace returns a *protocol.DiskSpaceError if less than MinFreeBytes is available for dir,
// which need not exist.
func CheckSpace(gauge SpaceGauge, dir string) error {
	free, err := gauge(dir)
	if err != nil {
		return err
	}
	if free < MinFreeBytes {
		return &protocol.DiskSpaceError{Dir: dir, FreeBytes: free, NeededBytes: MinFreeBytes}
	}
	return nil
}
