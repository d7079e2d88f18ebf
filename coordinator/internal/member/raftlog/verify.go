package raftlog

import (
	"cmp"
	"fmt"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/privatefs"
)

// Verify reads all of the closed store under Dragonboat's directory dir without changing it, and
// reports whether there is one. Errors are those of Factory.Create.
func Verify(dir string, opts Options) (exists bool, err error) {
	fsys := cmp.Or(opts.FS, privatefs.Pebble)
	path := fsys.PathJoin(dir, DirName)
	err = cmp.Or(checkNoBuiltinStore(fsys, dir), checkPebbleFormat(fsys, path))
	if err == nil {
		exists, err = pebbleutil.Verify(fsys, path, ErrCorrupt)
	}
	if pebbleutil.IsLocked(err) {
		err = fmt.Errorf("%w: %w", ErrInUse, err)
	}
	if err != nil {
		return false, fmt.Errorf("verify log store %s: %w", path, err)
	}
	return exists, nil
}
