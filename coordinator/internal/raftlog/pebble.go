package raftlog

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// Sizes of the database. Memory is bounded by memTableBytes*memTablesMax for the
// memtables, and blockCacheBytes: 40 MiB. A batch that is larger than half a
// memtable adds its own size until it is flushed.
const (
	// memTableBytes is also what is on disk of one write-ahead log. There are
	// memTablesMax+2 of them at most: pebble keeps old ones to write over.
	// Entries that are removed before their memtable is full cost no table.
	memTableBytes    = 8 << 20
	maxMemTables     = 4 // writers are held back while this many wait for the disk
	blockCacheBytes  = 8 << 20
	maxOpenFiles     = 128
	maxManifestBytes = 1 << 20
	level0Files      = 8       // compact level 0 at this many files even if they do not overlap
	level0Depth      = 4       // and at this many that do
	level0DepthMax   = 24      // writers are held back
	tableBytes       = 4 << 20 // of the tables below level 0
	flushSplitBytes  = 1 << 40 // never
	databaseFormat   = pebble.FormatTableFormatV6
)

// openDatabase opens the database and turns what pebble can tell into typed errors.
func openDatabase(dir string, opts *pebble.Options) (*pebble.DB, error) {
	db, err := pebbleutil.Open(dir, opts)
	switch {
	case pebbleutil.IsLocked(err):
		return nil, fmt.Errorf("%w: %w", ErrInUse, err)
	case pebble.IsCorruptionError(err):
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	default:
		return db, err
	}
}

// databaseOptions says how pebble is to work. They are not written to disk as a
// contract: only databaseFormat is.
func databaseOptions(fsys vfs.FS, failure *failure, listener *pebble.EventListener, memTable uint64) *pebble.Options {
	opts := &pebble.Options{
		FS:                 databaseFS{fsys, failure},
		Logger:             databaseLog{failure},
		EventListener:      listener,
		FormatMajorVersion: databaseFormat,

		MemTableSize:                memTable,
		MemTableStopWritesThreshold: maxMemTables,

		CacheSize:           blockCacheBytes,
		MaxOpenFiles:        maxOpenFiles,
		MaxManifestFileSize: maxManifestBytes,

		// Entries are removed in the order in which they came, by ranges. A table
		// that such a range covers is dropped without being read, once the range
		// has left level 0; so that is compacted early.
		L0CompactionFileThreshold: level0Files,
		L0CompactionThreshold:     level0Depth,
		L0StopWritesThreshold:     level0DepthMax,
	}
	// A flush makes one table of all groups. Pebble would split it, and a range that
	// ends what nobody writes to any more, as that of a removed replica, would be a
	// small table in level 0 that no compaction has a reason to take.
	opts.FlushSplitBytes = flushSplitBytes
	opts.TargetFileSizes[0] = 2 * int64(memTable)
	opts.TargetFileSizes[1] = tableBytes // those below double
	// Most entries die in their memtable or in level 0; compressing those costs
	// more than it saves.
	opts.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	opts.Experimental.FileCacheShards = 1
	return opts
}

// databaseLog is what pebble logs to.
type databaseLog struct{ failure *failure }

var _ pebble.Logger = databaseLog{}

// Infof drops what pebble has to say about its normal work.
func (databaseLog) Infof(string, ...any) {}

// Errorf implements pebble.Logger.
func (l databaseLog) Errorf(format string, args ...any) {
	l.failure.log.Error(fmt.Sprintf(format, args...), "dir", l.failure.dir)
}

// Fatalf is called when pebble no longer knows what is on disk. It must not
// return, and a library must not call os.Exit as pebble's own logger does.
func (l databaseLog) Fatalf(format string, args ...any) {
	end(l.failure.set(pebbleutil.Fatal(format, args...)))
}
