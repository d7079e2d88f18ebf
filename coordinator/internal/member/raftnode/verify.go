package raftnode

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/lni/vfs"

	"github.com/palisade-go/palisade/coordinator/internal/member/raftlog"
)

// Verify reads the log and the metadata in cfg.Dir without changing them. It uses only the fields
// Node, Catalog, Started, Dir and LogFS. Errors are those of Open, which also checks each replica's
// snapshot and that its log and state fit together.
func Verify(cfg Config) error {
	id := hostID(uint64(cfg.Node))
	if err := cmp.Or(checkLog(cfg), checkDeployment(cfg), checkIdentity(cfg, id[:])); err != nil {
		return err
	}
	dir := filepath.Join(cfg.Dir, replicasDir, fmt.Sprintf("%020d", cfg.deploymentID()))
	// Dragonboat reaches the log through the symlink, which may belong to an earlier host name.
	// cfg.LogFS may not know of symlinks, so try that path as well.
	host, err := hostName()
	if err != nil {
		return err
	}
	exists := false
	for _, dir := range []string{dir, filepath.Join(cfg.Dir, host, filepath.Base(dir))} {
		exists, err = raftlog.Verify(dir, raftlog.Options{FS: cfg.LogFS})
		if err != nil {
			return startError(cfg.Dir, err)
		}
		if exists {
			break
		}
	}
	if !exists && cfg.Started > 0 {
		return noLogError(cfg.Dir)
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
		return fmt.Errorf("raftnode: %w", err)
	case entry.IsDir() && strings.Contains(entry.Name(), "."):
		return fs.SkipDir // an unfinished snapshot, which Dragonboat deletes
	case entry.Name() == snapshotFlagFile:
		_, err = readMetadataFile(filepath.Split(path))
	}
	return err
}

// verifySnapshot checks the file of a replica's snapshot, if Dragonboat needs it.
func verifySnapshot(dir string, snapshot raftpb.Snapshot) error {
	if !readsFile(snapshot) {
		return nil
	}
	err := readSnapshotFile(vfs.Default, snapshotPath(dir, snapshot), func(payload io.Reader) error {
		_, err := io.Copy(io.Discard, payload)
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return err
}
