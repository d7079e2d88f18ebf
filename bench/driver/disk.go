package driver

import (
	"fmt"
	"os"
	"strconv"
	"strings"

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

// BytesWritten syncs the file system of dir and returns the bytes written to its
// block device since boot, including the journal and other processes' writes.
//
// The per-process counter in /proc/PID/io is unsuitable: it charges a whole page
// cache folio, which can be 256 KiB, for a one-byte change.
func BytesWritten(dir string) (uint64, error) {
	f, err := os.Open(dir)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return 0, fmt.Errorf("syncfs %s: %w", dir, err)
	}
	var stat unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &stat); err != nil {
		return 0, fmt.Errorf("stat %s: %w", dir, err)
	}
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(stat.Dev), unix.Minor(stat.Dev)))
	if err != nil {
		return 0, fmt.Errorf("no block device statistics for %s: %w", dir, err)
	}
	const sectorsWritten, sector = 6, 512
	fields := strings.Fields(string(text))
	if len(fields) <= sectorsWritten {
		return 0, fmt.Errorf("malformed block device statistics %q", text)
	}
	sectors, err := strconv.ParseUint(fields[sectorsWritten], 10, 64)
	return sectors * sector, err
}
