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
	if err := d.checkCopiedLink(link); err != nil {
		return err
	}
	exists := false
	var snapshots []raftpb.Snapshot
	for _, dir := range []string{dir, filepath.Join(link, filepath.Base(dir))} {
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

// checkCopiedLink returns an error if link is a directory with data that replicasDir lacks. Otherwise:
//
//  1. A tool that follows links moves the data directory. It turns the symlink into a full copy of the replicas.
//  2. It is interrupted in replicasDir itself. What it has written there can look like a valid, shorter log.
//  3. linkHost deletes the full copy, and the node grants a key that is still held.
func (d Dir) checkCopiedLink(link string) error {
	info, err := os.Lstat(link)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || !info.IsDir() {
		return err
	}
	return fs.WalkDir(os.DirFS(link), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		copied, err := entry.Info()
		if err != nil {
			return err
		}
		kept, err := os.Stat(filepath.Join(d.Path, replicasDir, name))
		truncated := err == nil && kept.Size() < copied.Size()
		if truncated || errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%w: %s is not a symlink, and has the only copy of %s: "+
				"repeat the move of the data directory, or delete %[2]s if the move was complete", ErrCorrupt, link, name)
		}
		return err
	})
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
