package pebblestore

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/privatefs"
)

// Open opens the store in dir, creating the directory and its parents if
// necessary. It cleans up after any Restore or Remove that a crash interrupted.
// A relative dir is resolved once, so a later change of the working directory has
// no effect.
//
// It returns ErrInUse, ErrFormat, ErrCorrupt or an I/O error. All errors include
// dir.
func Open(dir string, opts Options) (*Store, error) {
	return open(dir, opts, memTableBytes)
}

// open is Open with a configurable memtable size, for tests.
func open(dir string, opts Options, memTable uint64) (s *Store, err error) {
	defer func() {
		if err != nil {
			s, err = nil, fmt.Errorf("open lock store %s: %w", dir, err)
		}
	}()
	path := dir
	fsys := cmp.Or(opts.FS, privatefs.Pebble)
	// Only a path in the operating system's file system can be resolved.
	if vfs.Root(fsys) == vfs.Default {
		if path, err = pebbleutil.CanonicalPath(dir); err != nil {
			return nil, err
		}
	}
	if err := checkPebbleFormat(fsys, path); err != nil {
		return nil, err
	}
	failure := pebbleutil.NewHealth("lock store", dir, opts.Logger)
	db, err := openPebble(path, pebbleOptions(fsys, failure, memTable))
	if err != nil {
		return nil, err
	}
	s = &Store{
		dir:     dir,
		db:      db,
		guard:   newCloseGuard(failure.Latch),
		failure: failure,
		flusher: &flusher{db: db, failure: failure},
	}
	s.mu.replicas = make(map[replicaID]*ReplicaState)
	s.mu.snapshots = make(map[*Snapshot]struct{})
	_ = s.guard.enter() // keeps a failure from closing the store during init; nothing has closed it yet
	failure.Start(s.Close)
	err = s.init()
	s.guard.leave()
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// init checks the format and durably cleans up after a crash.
func (s *Store) init() error {
	if err := s.checkFormat(); err != nil {
		return err
	}
	if err := s.resumeRemovals(); err != nil {
		return err
	}
	if err := s.dropOrphans(); err != nil {
		return err
	}
	return s.flusher.flush()
}

// checkFormat verifies the format record, or writes it if the store is empty. Every
// version commits the record first, so a store that has other keys without it is corrupt.
func (s *Store) checkFormat() error {
	value, ok, err := s.get([]byte{kindFormat})
	if err != nil {
		return err
	}
	if ok {
		return pebbleutil.CheckFormatRecord(value, storeMagic, storeVersion, ErrFormat)
	}
	other, err := s.firstKey(nil, nil)
	if err != nil {
		return err
	}
	if other != nil {
		return fmt.Errorf("%w: found key %x but no format record", ErrCorrupt, other)
	}
	return s.update(func(batch *pebble.Batch) error {
		return batch.Set([]byte{kindFormat}, pebbleutil.FormatRecord(storeMagic, storeVersion), nil)
	})
}

// resumeRemovals deletes the remaining data of replicas marked as removed.
func (s *Store) resumeRemovals() error {
	for lower := []byte{kindRemoved}; ; {
		marker, err := s.firstKey(lower, []byte{kindRemoved + 1})
		if err != nil || marker == nil {
			return err
		}
		id, err := parseReplicaKey(marker)
		if err != nil {
			return err
		}
		records := replicaKey(kindRecord, id)
		remaining, err := s.firstKey(records, pebbleutil.PrefixEnd(records))
		if err != nil {
			return err
		}
		gen, err := s.readGeneration(id)
		if err != nil {
			return err
		}
		if remaining != nil || gen != noGeneration {
			if err := s.erase(id); err != nil {
				return err
			}
		}
		lower = pebbleutil.PrefixEnd(marker)
	}
}

// dropOrphans deletes all generations that are not current.
func (s *Store) dropOrphans() error {
	for lower := []byte{kindRecord}; ; {
		key, err := s.firstKey(lower, []byte{kindRecord + 1})
		if err != nil || key == nil {
			return err
		}
		id, gen, err := parseGenerationPrefix(key)
		if err != nil {
			return err
		}
		current, err := s.readGeneration(id)
		if err != nil {
			return err
		}
		if gen != current {
			state := ReplicaState{store: s, id: id}
			if err := state.drop(gen); err != nil {
				return err
			}
		}
		lower = pebbleutil.PrefixEnd(generationPrefix(id, gen))
	}
}

func (s *Store) firstKey(lower, upper []byte) ([]byte, error) {
	key, err := pebbleutil.FirstKey(s.db, lower, upper)
	if err != nil {
		return nil, s.readError(err)
	}
	return key, nil
}

const memTableBytes = 8 << 20

func openPebble(path string, opts *pebble.Options) (*pebble.DB, error) {
	db, err := pebbleutil.Open(path, opts)
	if pebbleutil.IsLocked(err) {
		return nil, fmt.Errorf("%w: %w", ErrInUse, err)
	}
	return db, pebbleutil.WrapCorruption(err, ErrCorrupt)
}

func pebbleOptions(fsys vfs.FS, failure *pebbleutil.Health, memTable uint64) *pebble.Options {
	opts := pebbleutil.HighChurnOptions(pebbleutil.RecordSyncs(fsys), memTable)
	failure.Configure(opts, ErrCorrupt)
	opts.DisableWAL = true // the Raft log is the write-ahead log
	return opts
}

// checkPebbleFormat rejects a directory that a later release has upgraded to a newer
// Pebble format. Pebble itself would accept any format it supports.
func checkPebbleFormat(fsys vfs.FS, path string) error {
	text, err := pebbleutil.ReadFormatMarker(fsys, path)
	if err != nil || text == "" {
		return err
	}
	format, err := strconv.ParseUint(text, 10, 64)
	if err != nil || format > uint64(pebbleutil.DBFormat) {
		return fmt.Errorf("%w: found Pebble format %q, want %d", ErrFormat, text, pebbleutil.DBFormat)
	}
	return nil
}
