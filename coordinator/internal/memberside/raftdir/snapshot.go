package raftdir

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/lni/vfs"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// SnapshotPath returns the path of a snapshot's file. The recorded path may contain an old host
// name or directory. Only the file name and the four directories above it are reliable: those of
// the deployment ID, the partition, the replica and the snapshot.
func (d Dir) SnapshotPath(snapshot raftpb.Snapshot) string {
	path := snapshot.Filepath
	tail := filepath.Base(path)
	for range 4 {
		path = filepath.Dir(path)
		tail = filepath.Join(filepath.Base(path), tail)
	}
	return filepath.Join(d.Path, replicasDir, tail)
}

// The layout of Dragonboat's snapshot files: a header, the payload in blocks that each end with a
// CRC-32, and a trailer with the size of the blocks and a magic number.
const (
	snapshotVersion      = 2
	snapshotHeaderBytes  = 1024
	snapshotBlockBytes   = 2 << 20
	snapshotTrailerBytes = 16
	snapshotMagic        = "\x3f\x5b\xcb\xf1\xfa\xba\x81\x9f"
	sizeFieldBytes       = 8
)

// sessionTable begins the payload, and the state follows it. It describes Dragonboat's client
// sessions, which Palisade does not use.
type sessionTable struct{ Capacity, Count uint64 }

// Snapshot is the verified content of a snapshot file.
type Snapshot struct {
	Bytes []byte   // the whole file
	state [][]byte // the parts of Bytes that the state machine has written
}

// State returns a copy of what the state machine has written.
func (s Snapshot) State() []byte { return slices.Concat(s.state...) }

// ReadSnapshot reads and verifies a snapshot file. The error wraps ErrCorrupt if the file is
// missing or damaged. A nil fs means the operating system's file system.
func ReadSnapshot(fs vfs.FS, path string) (Snapshot, error) {
	file, err := cmp.Or(fs, vfs.Default).Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return Snapshot{}, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	if err != nil {
		return Snapshot{}, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return Snapshot{}, err
	}
	data := make([]byte, info.Size())
	if _, err := io.ReadFull(file, data); err != nil {
		return Snapshot{}, err
	}
	state, err := parseSnapshot(data)
	if err != nil {
		return Snapshot{}, fmt.Errorf("%w: snapshot %s: %w", ErrCorrupt, path, err)
	}
	return Snapshot{Bytes: data, state: state}, nil
}

// parseSnapshot checks the content of a snapshot file, and returns the parts that hold the state.
func parseSnapshot(data []byte) (state [][]byte, err error) {
	size := len(data) - snapshotHeaderBytes - snapshotTrailerBytes
	if size <= 0 || !validSnapshotHeader(data[:snapshotHeaderBytes]) {
		return nil, errors.New("invalid header")
	}
	blocks := data[snapshotHeaderBytes:][:size]
	trailer := data[snapshotHeaderBytes+size:]
	if binary.LittleEndian.Uint64(trailer) != uint64(size) || string(trailer[sizeFieldBytes:]) != snapshotMagic {
		return nil, errors.New("invalid trailer")
	}
	for block := range slices.Chunk(blocks, snapshotBlockBytes+crc32.Size) {
		end := len(block) - crc32.Size
		if end <= 0 || binary.BigEndian.Uint32(block[end:]) != crc32.ChecksumIEEE(block[:end]) {
			return nil, errors.New("checksum mismatch")
		}
		state = append(state, block[:end])
	}
	var sessions sessionTable
	n, err := binary.Decode(state[0], binary.LittleEndian, &sessions)
	if err != nil || sessions.Capacity == 0 || sessions.Count != 0 {
		return nil, fmt.Errorf("unexpected session table %+v", sessions)
	}
	state[0] = state[0][n:]
	return state, nil
}

// validSnapshotHeader checks a header, which holds a size, an encoded raftpb.SnapshotHeader and its
// CRC-32. The CRC is zero in a file that Dragonboat has written locally.
func validSnapshotHeader(header []byte) bool {
	size := binary.LittleEndian.Uint64(header)
	if size > snapshotHeaderBytes-sizeFieldBytes-crc32.Size {
		return false
	}
	encoded := header[sizeFieldBytes:][:size]
	sum := binary.BigEndian.Uint32(header[sizeFieldBytes+size:])
	if sum != 0 && sum != crc32.ChecksumIEEE(encoded) {
		return false
	}
	var h raftpb.SnapshotHeader
	err := pebbleutil.CatchPanic(func() error { return h.Unmarshal(encoded) })
	return err == nil && h.Version == snapshotVersion && h.ChecksumType == raftpb.CRC32IEEE && h.CompressionType == raftpb.NoCompression
}
