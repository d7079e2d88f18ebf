package host

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"syscall"

	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// This file handles a data directory that is corrupt when it starts.
//
// Host.verify finds damaged files before anything is written. Opening the store and starting the
// replicas can still find that intact files do not fit together. Either way the data is archived
// if the cluster has other copies. Nothing but corruption has that effect. In particular, an I/O
// error may strike several members at once and then pass, and archiving would cost the quorum.

// verify implements datadir.Options.Verify.
func (h *Host) verify(s datadir.State) error {
	cfg := h.cfg
	// A directory that this binary or configuration cannot use may only look corrupt.
	if err := cfg.checkState(s); err != nil {
		return err
	}
	fileSystems := cfg.fileSystems()
	errs := []error{
		pebblestore.Verify(filepath.Join(cfg.Dir, datadir.MachinesDir), pebblestore.Options{FS: h.shortage.PebbleFS(fileSystems.Store)}),
	}
	if s.Catalog != nil {
		errs = append(errs, raftnode.Verify(raftnode.Config{
			Node:    s.Node,
			Catalog: s.Catalog,
			Started: s.Started,
			Dir:     filepath.Join(cfg.Dir, datadir.RaftDir),
			LogFS:   h.shortage.PebbleFS(fileSystems.Log),
		}))
	}
	// Any other error takes precedence over corruption, so that the data stays.
	var corruption error
	for _, err := range errs {
		err = startError(cfg.Dir, err)
		if errors.Is(err, datadir.ErrCorrupt) {
			corruption = err
		} else if err != nil {
			return err
		}
	}
	return corruption
}

// startError is like directoryError for an error of the stores at a start. A directory in place of
// one of their files, or the reverse, is corruption too. Unlike an I/O error, it does not pass.
func startError(dir string, err error) error {
	if errors.Is(err, syscall.EISDIR) || errors.Is(err, syscall.ENOTDIR) {
		return fmt.Errorf("%w: %w", datadir.ErrCorrupt, err)
	}
	return directoryError(dir, err)
}

// discardCause returns why the data must be archived after a start has failed with err, or "" if it
// must be kept.
func (h *Host) discardCause(id *datadir.Identity, err error) datadir.Cause {
	switch {
	case !id.State().Replaceable():
		return ""
	case h.storage.Err() != nil, errors.Is(err, raftnode.ErrAbandoned):
		return "" // the disk has failed, or goroutines may still use the paths
	case id.Archived && !id.State().Bound:
		return "" // the directory is new, so another would fail in the same way
	case errors.Is(err, raftnode.ErrHostName):
		return "" // a tool that copied the volumes has replaced a symlink, and the data is intact
	case errors.Is(err, protocol.ErrRolledBack):
		return datadir.RolledBack
	case errors.Is(startError(h.cfg.Dir, err), datadir.ErrCorrupt):
		return datadir.Corrupt
	}
	return ""
}

// openIncarnation is like newIncarnation, but continues with an empty directory if the store is
// corrupt. If it fails, it closes id.
func (h *Host) openIncarnation(id *datadir.Identity) (*incarnation, error) {
	in, err := h.newIncarnation(id)
	if err == nil {
		return in, nil
	}
	cause := h.discardCause(id, err)
	if cause == "" {
		return nil, errors.Join(err, id.Close())
	}
	h.log.Warn("discarding the data directory", "cause", err)
	err = id.Update(func(s *datadir.State) bool {
		s.Discard = cause
		return true
	})
	if err != nil {
		return nil, errors.Join(err, id.Close())
	}
	next, err := id.Reopen()
	if err != nil {
		return nil, errors.Join(err, id.Close())
	}
	return h.openIncarnation(next)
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
	in.log.Warn("discarding the data directory", "cause", err)
	in.discard(func(s *datadir.State) { s.Discard = cause })
	return nil
}

func (h *Host) logArchive(id *datadir.Identity) {
	args := []any{"dir", id.Dir, "cause", id.State().Discarded}
	if id.Damage != nil {
		args = append(args, "err", id.Damage)
	}
	level := slog.LevelWarn
	if id.State().Discarded == datadir.Removed {
		level = slog.LevelInfo // the routine result of a removal
	}
	h.log.Log(h.ctx, level, "archived the previous data; continuing with an empty data directory", args...)
}
