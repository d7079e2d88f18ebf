package pebbleutil

import (
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// unfinished is what pebble would clean up after a failure if it went on. Left as it is,
// each Open on a full disk would take what has become free, and some file descriptors.
type unfinished struct {
	mu    sync.Mutex
	files map[*watchedFile]struct{} // open for writing, and directories
	// tables are the names of those that were made since a manifest was last written.
	// No manifest can name them, so the next Open would remove them.
	tables []string
}

func newUnfinished() *unfinished { return &unfinished{files: make(map[*watchedFile]struct{})} }

// creates says that the file will be made.
func (u *unfinished) creates(name string) {
	if !strings.HasSuffix(name, ".sst") {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.tables = append(u.tables, name)
}

// keepTables says that the tables that there are may be needed from now on.
func (u *unfinished) keepTables() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.tables = nil
}

func (u *unfinished) opened(file *watchedFile) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.files[file] = struct{}{}
}

func (u *unfinished) closes(file *watchedFile) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.files, file)
}

// remove cleans up, as far as the disk lets it. Nobody may use the files any more.
func (u *unfinished) remove(fsys vfs.FS) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for file := range u.files {
		_ = file.File.Close()
	}
	for _, table := range u.tables {
		_ = fsys.Remove(table)
	}
}
