package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/privatefs"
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
	// FS is the file system to use. If nil, privatefs.Pebble is used.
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
// separate WAL directory is not supported. If busy is non-nil, it is called when
// a write stall begins or ends.
//
// Errors include *FormatError, ErrInUse and ErrCorrupt.
func (f *Factory) Create(cfg config.NodeHostConfig, busy config.LogDBCallback,
	dirs []string, walDirs []string) (raftio.ILogDB, error) {
	if len(dirs) != 1 || len(walDirs) > 1 || len(walDirs) == 1 && walDirs[0] != "" && walDirs[0] != dirs[0] {
		return nil, fmt.Errorf("log store requires one directory for data and WAL: got %q and %q", dirs, walDirs)
	}
	s, err := open(dirs[0], f.options, memTableBytes)
	if err != nil {
		return nil, err
	}
	if busy != nil && s.enter() == nil { // a store that has failed is closing itself
		defer s.leave()
		// Dragonboat tracks the busy state per LogDB shard, and this store serves all
		// shards.
		shards := max(cfg.Expert.LogDB.Shards, 1)
		s.stall.start(func(stalled bool) {
			for shard := range shards {
				busy(config.LogDBInfo{Shard: shard, Busy: stalled})
			}
		})
	}
	return s, nil
}

// open opens or creates the store under Dragonboat's directory dir. Tests pass a
// small memTable size to force frequent rotations.
func open(dir string, opts Options, memTable uint64) (s *Store, err error) {
	fsys := opts.FS
	if fsys == nil {
		fsys = privatefs.Pebble
	}
	path := fsys.PathJoin(dir, DirName)
	defer func() {
		if err != nil {
			s, err = nil, fmt.Errorf("open log store %s: %w", path, err)
		}
	}()
	if err := checkNoBuiltinStore(fsys, dir); err != nil {
		return nil, err
	}
	if err := checkPebbleFormat(fsys, path); err != nil {
		return nil, err
	}
	failure := pebbleutil.NewHealth("log store", path, opts.Logger)
	stall := newStallNotifier()
	flushed := make(chan struct{}, 1)
	options := pebbleOptions(fsys, failure, memTable)
	options.AddEventListener(pebble.EventListener{
		BackgroundError: func(error) {},                     // the default would log it
		DataCorruption:  func(pebble.DataCorruptionInfo) {}, // the default is fatal
		FlushEnd:        func(pebble.FlushInfo) { wait.Notify(flushed) },
		WriteStallBegin: func(pebble.WriteStallBeginInfo) { stall.set(true) },
		WriteStallEnd:   func() { stall.set(false) },
	})
	db, err := openPebble(path, options)
	if err != nil {
		return nil, err
	}
	s = newStore(path, db, failure, stall)
	s.flushed = flushed
	// The process that last had the store open may have removed entries and stopped before
	// it called Reclaim.
	s.removed.Store(true)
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

// builtinStores lists the directory name prefixes of Dragonboat's own log stores.
var builtinStores = []struct{ prefix, name string }{
	{"logdb-", "sharded Pebble"},
	{"tandb", "Tan"},
}

// checkNoBuiltinStore rejects a directory that holds another log store. Opening
// it would silently start from an empty log.
func checkNoBuiltinStore(fsys vfs.FS, dir string) error {
	names, err := fsys.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	slices.Sort(names)
	for _, name := range names {
		for _, builtin := range builtinStores {
			if strings.HasPrefix(name, builtin.prefix) {
				return &FormatError{Dir: dir, Found: fmt.Sprintf("Dragonboat's %s log store in %s", builtin.name, name)}
			}
		}
	}
	return nil
}

// legacyMarker is a file that only old Pebble versions write. Current versions do
// not recognize such a database and would create a new one among its files.
const legacyMarker = "CURRENT"

// checkPebbleFormat rejects any Pebble format other than pebbleutil.DBFormat.
// Pebble itself would accept a newer format and upgrade an older one, even in
// another program's database.
func checkPebbleFormat(fsys vfs.FS, path string) error {
	if _, err := fsys.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if _, err := fsys.Stat(fsys.PathJoin(path, legacyMarker)); err == nil {
		return &FormatError{Dir: path, Found: "a legacy Pebble database"}
	}
	text, err := pebbleutil.ReadFormatMarker(fsys, path)
	if err != nil || text == "" {
		return err
	}
	format, err := strconv.ParseUint(text, 10, 32)
	found := fmt.Sprintf("Pebble format %q, want %d", text, pebbleutil.DBFormat)
	switch {
	case err == nil && format == uint64(pebbleutil.DBFormat):
		return nil
	case err == nil && format < uint64(pebbleutil.DBFormat) && isEmpty(fsys, path):
		return nil // creation was interrupted before the format upgrade
	default:
		return &FormatError{Dir: path, Found: found}
	}
}

// isEmpty reports whether path holds a database with no keys. It opens it
// read-only.
func isEmpty(fsys vfs.FS, path string) bool {
	options := &pebble.Options{FS: fsys, ReadOnly: true}
	pebbleutil.NewHealth("log store", path, nil).Configure(options, ErrCorrupt)
	db, err := openPebble(path, options)
	if err != nil {
		return false
	}
	defer db.Close()
	key, err := pebbleutil.FirstKey(db, nil, nil)
	return key == nil && err == nil
}

// checkFormat verifies the format record, or writes it if the store is empty. Every
// version syncs the record first, so a store that has other keys without it is corrupt:
//
//  1. The record is in the first WAL. Pebble starts a second one, but has not flushed the first yet.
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

// memTableBytes is the size of a memtable and of a WAL file. There are at most
// pebbleutil.MaxMemTables+2 WAL files, including those kept for recycling.
const memTableBytes = 8 << 20

func openPebble(dir string, opts *pebble.Options) (*pebble.DB, error) {
	db, err := pebbleutil.Open(dir, opts)
	if pebbleutil.IsLocked(err) {
		return nil, fmt.Errorf("%w: %w", ErrInUse, err)
	}
	return db, pebbleutil.WrapCorruption(err, ErrCorrupt)
}

func pebbleOptions(fsys vfs.FS, failure *pebbleutil.Health, memTable uint64) *pebble.Options {
	opts := pebbleutil.HighChurnOptions(pebbleutil.RecordSyncs(walFS{fsys}), memTable)
	failure.Configure(opts, ErrCorrupt)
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
