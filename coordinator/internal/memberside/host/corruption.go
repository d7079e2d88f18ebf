package host

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"syscall"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// This file handles a store that is corrupt when it starts.
//
// Host.verify finds damaged files before anything is written. Starting the replicas can still find
// that intact files do not fit together. Either way the node continues with a new store if the
// cluster has other copies. An I/O error makes Open fail instead.

// verify implements datadir.Options.Verify.
func (h *Host) verify(store string, s datadir.State) error {
	cfg := h.cfg
	// A store that this binary or configuration cannot use may only look corrupt.
	if err := cfg.checkState(s); err != nil {
		return err
	}
	if s.Catalog == nil {
		return nil
	}
	dir := raftdir.Dir{Path: filepath.Join(store, datadir.RaftDir), Node: s.Node, Deployment: uint64(s.Catalog.ID), HasRun: s.Started > 0}
	systems := cfg.fileSystems(func() bool { return false }) // no write has been timed
	return startError(cfg.Dir, dir.Verify(h.shortage.PebbleFS(systems.Log)))
}

// startError is like directoryError for an error at a start. A directory in place of
// a file, or the reverse, is corruption too. Unlike an I/O error, it does not pass.
func startError(dir string, err error) error {
	if errors.Is(err, syscall.EISDIR) || errors.Is(err, syscall.ENOTDIR) {
		return fmt.Errorf("%w: %w", datadir.ErrCorrupt, err)
	}
	return directoryError(dir, err)
}

// discardCause returns why the data must be discarded after a start has failed with err, or "" if
// it must be kept.
func (h *Host) discardCause(id *datadir.Identity, err error) datadir.Cause {
	switch {
	case !id.State().Replaceable():
		return ""
	case h.storage.Err() != nil, errors.Is(err, raftnode.ErrAbandoned):
		return "" // the disk has failed, or goroutines may still use the paths
	case id.Replaced != "" && !id.State().WasAdmitted:
		return "" // the store is new, so another would fail in the same way
	case errors.Is(err, protocol.ErrRolledBack):
		return datadir.RolledBack
	case errors.Is(startError(h.cfg.Dir, err), datadir.ErrCorrupt):
		return datadir.Corrupt
	}
	return ""
}

// startFailed handles the result of a start. It returns nil if it has discarded the data or
// postponed the start, and otherwise err.
func (in *incarnation) startFailed(err error) error {
	if canPostpone(in.id.State(), err) {
		in.postpone(err)
		return nil
	}
	cause := in.host.discardCause(in.id, err)
	if cause == "" {
		return err
	}
	in.log.Warn("cannot use the store", "cause", err)
	in.discard(func(s *datadir.State) { s.Discard = cause })
	return nil
}

func (h *Host) logNewStore(id *datadir.Identity) {
	args := []any{"store", id.Path, "previous", id.Replaced, "cause", id.State().Discarded}
	if id.Damage != nil {
		args = append(args, "err", id.Damage)
	}
	level := slog.LevelWarn
	if id.State().Discarded == datadir.Removed {
		level = slog.LevelInfo // the routine result of a removal
	}
	h.log.Log(h.ctx, level, "continuing with an empty store; the previous one is deleted once this node is a member that has caught up", args...)
}
