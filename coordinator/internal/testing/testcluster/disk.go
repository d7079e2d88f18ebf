package testcluster

import (
	"fmt"
	"math/rand/v2"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A Disk has a member's data.
type Disk struct {
	// Dir is the data directory.
	Dir string
	// Stores, if not nil, has the Raft log, which can then lose unsynced
	// writes. Dir keeps the identity and Dragonboat's snapshots.
	Stores *vfs.MemFS

	copies int // made so far
}

// Copy copies a disk that has Stores. The copy keeps unsyncedPercent of the unsynced data in
// Stores, and all of Dir. The caller must make sure that no other goroutine runs.
func (d *Disk) Copy(unsyncedPercent int) (Disk, error) {
	d.copies++
	image := Disk{
		Dir:    fmt.Sprint(d.Dir, ".copy", d.copies),
		Stores: d.Stores.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: unsyncedPercent, RNG: rand.New(rand.NewPCG(0, 0))}),
	}
	return image, os.CopyFS(image.Dir, os.DirFS(d.Dir))
}

// Restore replaces the data of a stopped member with a copy, which cannot be used again.
func (d *Disk) Restore(image Disk) error {
	if err := os.RemoveAll(d.Dir); err != nil {
		return err
	}
	d.Stores = image.Stores
	return os.Rename(image.Dir, d.Dir)
}

// Wipe erases the data of a stopped member.
func (d *Disk) Wipe() error {
	if d.Stores != nil {
		d.Stores = vfs.NewCrashableMem()
	}
	return os.RemoveAll(d.Dir)
}
