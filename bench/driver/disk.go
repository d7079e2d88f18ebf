package driver

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// memoryFS maps the statfs magic numbers of in-memory file systems to their
// names.
var memoryFS = map[int64]string{
	unix.TMPFS_MAGIC:     "tmpfs",
	unix.RAMFS_MAGIC:     "ramfs",
	unix.HUGETLBFS_MAGIC: "hugetlbfs",
}

// CheckDisk returns an error if dir is on an in-memory file system, which would
// hide the cost of syncs.
func CheckDisk(dir string) error {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return fmt.Errorf("statfs %s: %w", dir, err)
	}
	if name, inMemory := memoryFS[int64(fs.Type)]; inMemory {
		return fmt.Errorf("%s is on %s: use -dir to select a directory on disk", dir, name)
	}
	return nil
}
