package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strconv"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// These values are stored in the data directory and must not change. Dragonboat
// checks Name and BinaryFormat at every start.
const (
	// Name identifies the log store implementation.
	Name = "palisade-raftlog"
	// BinaryFormat identifies the format. Dragonboat's own stores use 100 and 210.
	BinaryFormat uint32 = 0x50520000 + storeVersion
	// DirName is the store's subdirectory in Dragonboat's directory.
	DirName = "raftlog"
)

// Options configures a store. The zero value is valid.
type Options struct {
	// FS is the file system to use. If nil, pebbleutil.PrivateFS is used.
	FS vfs.FS

	// Logger receives warnings and errors. If nil, logging is disabled.
	Logger *slog.Logger
}

// Factory opens stores for Dragonboat. It ignores config.ExpertConfig.FS, whose
// type is incompatible with Pebble's.
type Factory struct{ options Options }

var _ config.LogDBFactory = (*Factory)(nil)

// NewFactory returns a value for config.ExpertConfig.LogDBFactory.
func NewFactory(opts Options) *Factory { return &Factory{opts} }

// Name implements config.LogDBFactory.
func (*Factory) Name() string { return Name }

// Create opens or creates the store in the DirName subdirectory of dirs[0]. A
// separate WAL directory is not supported.
//
// Errors include *FormatError, ErrInUse and ErrCorrupt.
func (f *Factory) Create(_ config.NodeHostConfig, _ config.LogDBCallback, dirs, walDirs []string) (raftio.ILogDB, error) {
	if len(dirs) != 1 || len(walDirs) > 1 || len(walDirs) == 1 && walDirs[0] != "" && walDirs[0] != dirs[0] {
		return nil, fmt.Errorf("log store requires one directory for data and WAL: got %q and %q", dirs, walDirs)
	}
	s, err := open(dirs[0], f.options, memTableBytes)
	if err != nil {
		return nil, err
	}
	return s, nil
}

// open opens or creates the store under Dragonboat's directory dir. Tests pass a
// small memTable size to force frequent rotations.
func open(dir string, opts Options, memTable uint64) (s *Store, err error) {
	fsys := opts.FS
	if fsys == nil {
		fsys = pebbleutil.PrivateFS
	}
	path := fsys.PathJoin(dir, DirName)
	defer func() {
		if err != nil {
			s, err = nil, fmt.Errorf("open log store %s: %w", path, err)
		}
	}()
	if err := checkPebbleFormat(fsys, path); err != nil {
		return nil, err
	}
	failure := pebbleutil.NewHealth("log store", path, ErrCorrupt, opts.Logger)
	flushed := make(chan struct{}, 1)
	options := pebbleOptions(fsys, memTable)
	options.EventListener.FlushEnd = func(pebble.FlushInfo) { wait.Notify(flushed) }
	db, err := pebbleutil.Open(failure, options)
	if err != nil {
		return nil, wrapLocked(err)
	}
	s = &Store{dir: path, db: db, failure: failure, flushed: flushed, replicas: map[replicaID]*replica{}}
	failure.Start(s.Close)
	if err := s.enter(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	err = s.checkFormat()
	s.leave()
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// checkPebbleFormat rejects a Pebble format that is newer than pebbleutil.DBFormat, which Pebble
// itself may accept. An older format remains if a crash has interrupted the creation of the store.
func checkPebbleFormat(fsys vfs.FS, path string) error {
	text, err := pebbleutil.ReadFormatMarker(fsys, path)
	if err != nil || text == "" {
		return err
	}
	format, err := strconv.ParseUint(text, 10, 32)
	if err != nil || format > uint64(pebbleutil.DBFormat) {
		return &FormatError{Dir: path, Found: fmt.Sprintf("Pebble format %q, want %d", text, pebbleutil.DBFormat)}
	}
	return nil
}

// checkFormat verifies the format record, or writes it if the store is empty. Every
// version syncs the record first, so a store that has other keys without it is corrupt:
//
//  1. The record is in the first WAL. Pebble starts a second one, but has not flushed the first
//     yet.
//  2. The power fails, so pebbleutil.SyncedFile does not list the first WAL.
//  3. That WAL is deleted. Verify finds nothing wrong, and Pebble replays only the second.
//
// A FormatError would make the member wait for an operator, whereas a corrupt store is replaced.
func (s *Store) checkFormat() error {
	key := []byte{spaceFormat}
	value, closer, err := s.db.Get(key)
	switch {
	case err == nil:
		defer closer.Close()
		if !bytes.Equal(value, formatValue()) {
			return &FormatError{Dir: s.dir, Found: describeFormat(value)}
		}
		return nil
	case !errors.Is(err, pebble.ErrNotFound):
		return s.readError(err)
	}
	other, err := s.firstKey(nil)
	if err != nil {
		return err
	}
	if other != nil {
		return fmt.Errorf("%w: found key %x but no format record", ErrCorrupt, other)
	}
	return s.updateEntered(func(tx *txn) error {
		tx.durable = true
		return tx.batch.Set(key, formatValue(), nil)
	})
}

// wrapLocked wraps err in ErrInUse if it means that the directory is locked.
func wrapLocked(err error) error {
	if pebbleutil.IsLocked(err) {
		return fmt.Errorf("%w: %w", ErrInUse, err)
	}
	return err
}

const (
	// memTableBytes is the size of a memtable and of a WAL file. There are at most
	// maxMemTables+2 WAL files, including those kept for recycling.
	memTableBytes = 8 << 20
	// maxMemTables is the number of unflushed memtables at which writes stall.
	maxMemTables = 4
)

// pebbleOptions returns options for a small database whose records are deleted soon after they are
// written. Memory use is maxMemTables memtables plus the block cache. A batch larger than half a
// memtable adds its own size until it is flushed.
func pebbleOptions(fsys vfs.FS, memTable uint64) *pebble.Options {
	opts := pebbleutil.Options(pebbleutil.RecordSyncs(walFS{fsys}), memTable)
	opts.MemTableStopWritesThreshold = maxMemTables
	opts.CacheSize = 8 << 20
	opts.MaxManifestFileSize = 1 << 20
	// Tombstones free space only after they leave L0, so L0 is compacted early.
	opts.L0CompactionFileThreshold = 8
	opts.L0CompactionThreshold = 4
	opts.L0StopWritesThreshold = 24
	// Never split a flush into several tables. Removing a replica writes one range
	// tombstone, and a split could leave it alone in a small level 0 table. No compaction
	// would pick that table, so the replica's entries would stay on disk.
	opts.FlushSplitBytes = 1 << 40
	opts.TargetFileSizes[0] = 2 * int64(memTable)
	opts.TargetFileSizes[1] = 4 << 20 // doubles with each further level
	// Most entries are deleted before they leave L0, so compression does not pay off.
	opts.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	return opts
}
