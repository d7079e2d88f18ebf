package raftnode

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/lni/dragonboat/v4/raftpb"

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

// A snapshot file consists of:
//
//   - a header, which holds the length of a raftpb.SnapshotHeader, that message, and either its
//     CRC-32 or zeros;
//   - blocks, each followed by its CRC-32, of which only the last may be short;
//   - a trailer, which begins with the total size of the blocks and their checksums.
const (
	snapshotHeaderBytes  = 1024
	snapshotBlockBytes   = 2 << 20
	snapshotTrailerBytes = 16
	snapshotVersion      = 2
	snapshotLengthBytes  = 8
)

// verifySnapshotFile returns the size of a snapshot file. The error wraps ErrCorrupt if the file is
// missing or damaged. Dragonboat would panic in those cases, on one of its own goroutines.
func verifySnapshotFile(path string) (size int64, err error) {
	corrupt := func(problem string) error { return fmt.Errorf("%w: snapshot %s %s", ErrCorrupt, path, problem) }
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, corrupt("is missing")
	}
	if err != nil {
		return 0, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return 0, err
	}
	size = info.Size()
	if size < stubBytes {
		return 0, corrupt("is truncated")
	}
	header := make([]byte, snapshotHeaderBytes)
	if _, err := io.ReadFull(file, header); err != nil {
		return 0, err
	}
	if !validSnapshotHeader(header) {
		return 0, corrupt("has an invalid header")
	}
	total := size - snapshotHeaderBytes - snapshotTrailerBytes
	buffer := make([]byte, min(total, snapshotBlockBytes+crc32.Size))
	for left := total; left > 0; left -= int64(len(buffer)) {
		block := buffer[:min(left, int64(len(buffer)))]
		if _, err := io.ReadFull(file, block); err != nil {
			return 0, err
		}
		end := len(block) - crc32.Size
		if end <= 0 || crc32.ChecksumIEEE(block[:end]) != binary.BigEndian.Uint32(block[end:]) {
			return 0, corrupt("has a checksum mismatch")
		}
	}
	var recorded int64
	if err := binary.Read(file, binary.LittleEndian, &recorded); err != nil {
		return 0, err
	}
	if recorded != total {
		return 0, corrupt("has an invalid trailer")
	}
	return size, nil
}

func validSnapshotHeader(header []byte) bool {
	length := binary.LittleEndian.Uint64(header)
	rest := header[snapshotLengthBytes:]
	if length > uint64(len(rest)-crc32.Size) {
		return false
	}
	message := rest[:length]
	sum := rest[length : length+crc32.Size]
	if !bytes.Equal(sum, make([]byte, crc32.Size)) && binary.BigEndian.Uint32(sum) != crc32.ChecksumIEEE(message) {
		return false
	}
	var h raftpb.SnapshotHeader
	err := catchPanic(func() error { return h.Unmarshal(message) })
	return err == nil && h.Version == snapshotVersion && h.ChecksumType == raftpb.CRC32IEEE
}
