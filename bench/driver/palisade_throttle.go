package driver

import (
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// throttle limits the bandwidth of a node's Raft log, as a slow disk would. The writes and
// syncs are real; the throttle only counts and delays them.
type throttle struct {
	bytesPerSecond int // 0 for no limit
	syncs          atomic.Uint64

	mu      sync.Mutex
	written uint64
	free    time.Time // when the disk will have finished the writes so far
}

// throttleSlack is how much unused time a later write may make up for. Without it, the real
// sync and each late wakeup would lower the bandwidth further, by an amount that depends on
// the number of writes.
const throttleSlack = 5 * time.Millisecond

// wait blocks for as long as the disk needs for n more bytes.
func (t *throttle) wait(n int) {
	if t.bytesPerSecond == 0 {
		return
	}
	t.mu.Lock()
	if earliest := time.Now().Add(-throttleSlack); t.free.Before(earliest) {
		t.free = earliest
	}
	t.free = t.free.Add(time.Duration(n) * time.Second / time.Duration(t.bytesPerSecond))
	t.written += uint64(n)
	free := t.free
	t.mu.Unlock()
	time.Sleep(time.Until(free))
}

// busy returns the time that the disk has needed for all writes so far. It is zero without a limit.
func (t *throttle) busy() time.Duration {
	if t.bytesPerSecond == 0 {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Duration(float64(t.written) / float64(t.bytesPerSecond) * float64(time.Second))
}

// throttleLog limits the Raft log of the node that this process opens next. It replaces the stores'
// default file system, because Palisade has no setting for that.
func throttleLog(bytesPerSecond int) *throttle {
	t := &throttle{bytesPerSecond: bytesPerSecond}
	newLogFS := pebbleutil.NewLogFS
	pebbleutil.NewLogFS = func(freeProcessor func() bool) vfs.FS { return throttledFS{newLogFS(freeProcessor), t} }
	return t
}

// throttledFS throttles the records in the write-ahead log of the Raft log store, for which
// commits wait. It does not count their padding, or the tables that are written in the background.
type throttledFS struct {
	vfs.FS
	throttle *throttle
}

func (fs throttledFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := fs.FS.Create(name, category)
	return fs.wrap(name, file), err
}

func (fs throttledFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := fs.FS.ReuseForWrite(from, to, category)
	return fs.wrap(to, file), err
}

func (fs throttledFS) wrap(name string, file vfs.File) vfs.File {
	if file == nil || filepath.Ext(name) != ".log" || filepath.Base(filepath.Dir(name)) != "raftlog" {
		return file
	}
	return throttledFile{file, fs.throttle}
}

type throttledFile struct {
	vfs.File
	throttle *throttle
}

func (f throttledFile) Write(p []byte) (int, error) {
	f.throttle.wait(len(p))
	return f.File.Write(p)
}

func (f throttledFile) SyncData() error {
	f.throttle.syncs.Add(1)
	return f.File.SyncData()
}
