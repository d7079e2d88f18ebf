package host

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"syscall"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/osutil"
)

// isFatal reports whether err means that this process must not take locks, as opposed to an error
// that concerns only its replicas.
func isFatal(err error) bool {
	fatal := []error{protocol.ErrClusterChanged, protocol.ErrRolledBack, protocol.ErrDuplicate, datadir.ErrFormat, catalog.ErrInvalid}
	return slices.ContainsFunc(fatal, func(target error) bool { return errors.Is(err, target) })
}

// stopReplicas stops the replicas for the rest of the life of the process, which continues through
// the other members. It does not block, and does not use the disk. After Disconnect, it only
// records cause.
//
// The data is kept. Suppose that the storage network of two members fails for a second. If both
// continued with empty stores, the cluster would lose its quorum for good, although the data of
// both is intact.
//
// The log is not reopened either. The disk may fail again at once, and each cycle would cost
// the groups an election. The application decides when to restart; see Coordinator.Live.
func (h *Host) stopReplicas(cause error) {
	in := h.current.Load()
	if h.ctx.Err() != nil {
		in.recordLateFailure(cause)
		return
	}
	cause = directoryError(h.cfg.Dir, cause)
	err := fmt.Errorf("%w: %w", protocol.ErrStorageFailed, cause)
	if !h.storage.Set(err) {
		return
	}
	in.gate.Fail(err)
	in.disconnect()
	if !in.hasOtherMembers() {
		h.fail(err)
		return
	}
	h.log.Error("storage failed; continuing through the other members until this process is restarted", "cause", cause.Error())
}

// unreportedFailure returns the error with which Close reports a storage failure. One that occurs
// after Disconnect or during Close does not appear in Health, so the application would otherwise
// not learn of it. The result is nil if cause is nil, or if stopReplicas has reported a failure,
// which cause only repeats.
func (h *Host) unreportedFailure(cause error) error {
	if cause == nil || h.storage.Err() != nil {
		return nil
	}
	return fmt.Errorf("%w: %s: %w", protocol.ErrStorageFailed, h.cfg.Dir, cause)
}

// hasOtherMembers reports whether the process can reach the cluster without its own replicas. It
// cannot before it has learned of the cluster from them, or if no other member votes.
func (in *incarnation) hasOtherMembers() bool {
	return in.host.published.Load() && in.id.State().Replaceable()
}

// recordLateFailure keeps an I/O error of a stopping incarnation, so that Host.Close can report it.
// A shortage does not count: the stop has only ended the wait for disk space or file descriptors.
// If Host.restart replaces the incarnation, the error is dropped, and the next start uses the disk
// anew.
func (in *incarnation) recordLateFailure(err error) {
	if isIOError(err) && !osutil.IsShortage(err) {
		in.lateFailure.Set(err)
	}
}

// ioFailure returns the I/O error with which the replicas have failed, or else the late failure, or
// nil.
func (in *incarnation) ioFailure() error {
	if node := in.raft.node(); node != nil && isIOError(node.Failure()) {
		return node.Failure()
	}
	return in.lateFailure.Err()
}

// isIOError reports whether err comes from the operating system. A missing file does not count,
// because an application may delete the data of a closing member.
func isIOError(err error) bool {
	var errno syscall.Errno
	return errors.As(err, &errno) && !errors.Is(err, fs.ErrNotExist)
}

// abandonedDirs maps the path of each data directory that stays locked after Close to its
// abandonedDir.
var abandonedDirs sync.Map

type abandonedDir struct {
	identity *datadir.Identity // keeps the garbage collector from closing the lock file
	cause    error
}

// checkNotAbandoned returns an error if goroutines of an earlier Host may still use dir.
func checkNotAbandoned(dir string) error {
	value, abandoned := abandonedDirs.Load(dir)
	if !abandoned {
		return nil
	}
	return fmt.Errorf("%w: the replicas that used %s in this process could not be stopped after a storage failure (%s): restart the process",
		datadir.ErrInUse, dir, value.(abandonedDir).cause.Error())
}
