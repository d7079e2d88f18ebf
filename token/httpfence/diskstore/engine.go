package diskstore

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// Sizes of the engine. What a guard keeps is small and written once.
const (
	memTableBytes = 4 << 20
	maxOpenFiles  = 128
	engineFormat  = pebble.FormatTableFormatV6
)

// openEngine opens the database and turns what it can tell into typed errors.
func openEngine(dir string, fsys vfs.FS) (*pebbleutil.Watched, error) {
	opts := &pebble.Options{
		FS: fsys, Logger: engineLog{}, FormatMajorVersion: engineFormat,
		MemTableSize: memTableBytes, MaxOpenFiles: maxOpenFiles,
		// The reader gets an error. The default would fail the store for all.
		EventListener: &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}},
	}
	opts.Experimental.FileCacheShards = 1
	db, err := pebbleutil.OpenWatched(dir, opts)
	if pebbleutil.IsLocked(err) {
		return nil, fmt.Errorf("%w: %w", ErrInUse, err)
	}
	return db, err
}

// engineLog is what the engine logs to.
type engineLog struct{}

var _ pebble.Logger = engineLog{}

// Infof drops what the engine has to say about its normal work.
func (engineLog) Infof(string, ...any) {}

// Errorf drops what the engine does without.
func (engineLog) Errorf(string, ...any) {}

// Fatalf must not return. Of a database that is watched pebbledb makes a failure of it
// before it comes here.
func (engineLog) Fatalf(format string, args ...any) { panic(pebbleutil.Fatal(format, args...)) }
