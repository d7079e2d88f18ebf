package raftdir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
)

// Verify reads the log, the snapshots and the metadata without changing them. logFS holds the log,
// and nil means the operating system's file system.
func (d Dir) Verify(logFS vfs.FS) error {
	if err := d.checkMetadata(); err != nil {
		return err
	}
	dir := filepath.Join(d.Path, replicasDir, fmt.Sprintf("%020d", d.Deployment))
	// Dragonboat reaches the log through the symlink, which may belong to an earlier host name.
	// logFS may not know of symlinks, so try that path as well.
	host, err := hostName()
	if err != nil {
		return err
	}
	link := filepath.Join(d.Path, host)
	logDirs := []string{dir}
	// A copy in place of the symlink does not count, because linkHost deletes it.
	if info, err := os.Lstat(link); err != nil || !info.IsDir() {
		logDirs = append(logDirs, filepath.Join(link, filepath.Base(dir)))
	}
	exists := false
	var snapshots []raftpb.Snapshot
	for _, dir := range logDirs {
		exists, snapshots, err = raftlog.Verify(dir, raftlog.Options{FS: logFS})
		if err != nil {
			return cmp.Or(Classify(d.Path, err), err)
		}
		if exists {
			break
		}
	}
	if !exists && d.HasRun {
		return d.NoLogError()
	}
	for _, snapshot := range snapshots {
		if _, err := ReadSnapshot(nil, d.SnapshotPath(snapshot)); err != nil {
			return err
		}
	}
	return filepath.WalkDir(dir, verifySnapshotFlag)
}

// snapshotFlagFile marks the directory of a snapshot that may not be in the log store yet. It has
// the format of a metadata file.
const snapshotFlagFile = "dragonboat.snapshot.message"

// verifySnapshotFlag is an fs.WalkDirFunc. Dragonboat panics if a snapshotFlagFile is damaged.
func verifySnapshotFlag(path string, entry fs.DirEntry, err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("raftdir: %w", err)
	case entry.IsDir() && strings.Contains(entry.Name(), "."):
		return fs.SkipDir // an unfinished snapshot, which Dragonboat deletes
	case entry.Name() == snapshotFlagFile:
		_, err = readMetadataFile(filepath.Split(path))
	}
	return err
}
