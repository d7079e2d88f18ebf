package pebbleutil

import "github.com/cockroachdb/pebble/v2"

// Watched is a database whose first failure is final: of a write, a sync, a flush or a
// compaction. It is left behind then, as by an Open that fails: once Close has returned
// it changes nothing on the disk, and its memory is lost to the process.
type Watched struct {
	*pebble.DB
	watch *watch
}

// Do calls fn, which may use the database; nothing else may. It returns what fn
// returns, or the failure of the database: then fn may still run, or never return, and
// what it shares with the caller is its own.
func (d *Watched) Do(fn func() error) error { return d.watch.do(fn) }

// Failure returns the first failure of the database, or nil. It does not wait for the
// disk.
func (d *Watched) Failure() error { return d.watch.failure() }

// Close closes the database and unlocks the directory, also when it returns an error. Of
// a database that has failed it returns the failure. When the disk hangs as well, Close
// waits some seconds, and the directory stays locked until that ends. It must be called
// once, when no call of Do runs.
func (d *Watched) Close() error {
	defer d.watch.end()
	return d.Do(d.DB.Close)
}
