package pebbletest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// Crash is the state of a disk after a simulated power loss.
type Crash struct {
	FS *vfs.MemFS
	// At describes the crash point.
	At string
	// Durable and Started bound the number of workload steps that FS may contain.
	Durable, Started int

	torn bool // includes a random part of the unsynced data
}

// CrashFS is an in-memory file system that records what a power loss before each
// write operation could leave on disk.
type CrashFS struct {
	vfs.FS
	// The test updates Started and Durable as its workload progresses.
	Started, Durable atomic.Int64

	mem *vfs.MemFS
	dir string

	mu             sync.Mutex // guards the following fields
	rng            *rand.Rand
	ops            int
	stride, offset int
	crashes        []Crash
}

// NewCrashFS returns a file system for a database in dir. It records nothing until
// Record or Capture is called.
func NewCrashFS(dir string, rng *rand.Rand) *CrashFS {
	// Use a separate generator, because Pebble's goroutines draw from it.
	c := &CrashFS{mem: vfs.NewCrashableMem(), dir: dir, rng: rand.New(rand.NewPCG(rng.Uint64(), 0))}
	c.FS = Inject(c.mem, func(op errorfs.Op) error {
		if IsWrite(op) {
			c.beforeWrite(op)
		}
		return nil
	})
	return c
}

// Record starts capturing crashes automatically, just before a write operation.
// It samples one in every stride writes.
func (c *CrashFS) Record(stride int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stride, c.offset = stride, c.rng.IntN(stride)
}

func (c *CrashFS) beforeWrite(op errorfs.Op) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ops++
	if c.stride > 0 && c.ops%c.stride == c.offset {
		c.captureLocked(fmt.Sprintf("operation %d (kind %d on %s)", c.ops, op.Kind, op.Path))
	}
}

// Capture records two crashes at the current point: one with only synced data, and one
// that also has a random part of the unsynced data.
func (c *CrashFS) Capture(at string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.captureLocked(at)
}

func (c *CrashFS) captureLocked(at string) {
	for _, percent := range []int{0, 1 + c.rng.IntN(100)} {
		// Read the lower bound before cloning and the upper bound after.
		durable := int(c.Durable.Load())
		fs := c.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: c.rng})
		c.crashes = append(c.crashes, Crash{
			FS: fs, At: fmt.Sprintf("%s, keeping %d%% of unsynced data", at, percent),
			Durable: durable, Started: int(c.Started.Load()), torn: percent > 0,
		})
	}
}

// Synced returns a copy of the synced data.
func (c *CrashFS) Synced() *vfs.MemFS { return c.mem.CrashClone(vfs.CrashCloneCfg{}) }

// Drain calls check for each recorded crash and returns the number of calls. It
// skips crashes that [DanglingManifest] identifies as artifacts of MemFS. It then
// discards the crashes, each of which is a copy of the whole disk.
func (c *CrashFS) Drain(check func(Crash)) (n int) {
	c.mu.Lock()
	crashes := c.crashes
	c.crashes = nil
	c.mu.Unlock()
	for _, crash := range crashes {
		if !crash.torn || !DanglingManifest(crash.FS, c.dir) {
			check(crash)
			n++
		}
	}
	return n
}

// DanglingManifest reports whether the manifest marker in dir names a missing file.
// Tests skip such crashes. MemFS drops unsynced directory entries in any order, whereas
// real file systems journal them in order, and Pebble relies on that.
func DanglingManifest(fs vfs.FS, dir string) bool {
	manifest, err := atomicfs.ReadMarker(fs, dir, "manifest")
	if err != nil || manifest == "" {
		return false
	}
	_, err = fs.Stat(fs.PathJoin(dir, manifest))
	return errors.Is(err, os.ErrNotExist)
}
