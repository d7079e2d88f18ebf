package pebblestore

import (
	"cmp"
	"fmt"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/privatefs"
)

// Verify reads all of the closed store in dir, if there is one, without changing it. Errors are
// those of Open.
func Verify(dir string, opts Options) error {
	fsys := cmp.Or(opts.FS, privatefs.Pebble)
	err := checkPebbleFormat(fsys, dir)
	if err == nil {
		_, err = pebbleutil.Verify(fsys, dir, ErrCorrupt)
	}
	if pebbleutil.IsLocked(err) {
		err = fmt.Errorf("%w: %w", ErrInUse, err)
	}
	if err != nil {
		return fmt.Errorf("verify lock store %s: %w", dir, err)
	}
	return nil
}
