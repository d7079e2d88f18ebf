package raftnode

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"strings"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/lni/vfs"

	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
)

// newEngineFS returns the file system that Dragonboat uses. A nil fs means that of the operating
// system.
//
// The result is a *vfs.ErrorFS that injects no errors. Dragonboat recovers from the panics of its
// step workers only if its file system has that type.
func newEngineFS(fs FS, f *failure) FS {
	return vfs.Wrap(engineFS{FS: cmp.Or(fs, vfs.Default), failure: f}, noInjection{})
}

type noInjection struct{}

func (noInjection) MaybeError(vfs.Op) error { return nil }

// engineFS covers the places where Dragonboat reacts to a file with a bare panic, which no logger
// sees: the removal of a directory, and the reading of a corrupt snapshot.
type engineFS struct {
	vfs.FS
	failure *failure
}

// RemoveAll fails the Node instead of returning an error.
//
// It removes nothing once the Node has failed. Dragonboat may then believe that the log records a
// new snapshot, and would remove the one that the log still refers to.
func (e engineFS) RemoveAll(name string) error {
	if e.failure.err() == nil {
		e.failure.set(e.FS.RemoveAll(name))
	}
	return nil
}

// OpenDir and the methods of its result fail the Node instead of returning an error. Dragonboat
// opens a directory to sync it, or to learn whether it exists.
func (e engineFS) OpenDir(name string) (vfs.File, error) {
	dir, err := e.FS.OpenDir(name)
	if errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	if err != nil {
		e.failure.set(err)
		return vfs.NewMem().OpenDir("/")
	}
	return engineDir{File: dir, failure: e.failure}, nil
}

type engineDir struct {
	vfs.File
	failure *failure
}

func (d engineDir) Sync() error {
	d.failure.set(d.File.Sync())
	return nil
}

func (d engineDir) Close() error {
	d.failure.set(d.File.Close())
	return nil
}

func (d engineDir) Stat() (os.FileInfo, error) {
	info, err := d.File.Stat()
	if err == nil && !info.IsDir() {
		err = fmt.Errorf("%w: %s is not a directory", ErrCorrupt, info.Name())
	}
	if err != nil {
		d.failure.set(err)
		return vfs.NewMem().Stat("/")
	}
	return info, nil
}

// The suffixes of a snapshot file, and of the directory in which Dragonboat receives one.
const (
	snapshotSuffix  = ".gbsnap"
	receivingSuffix = ".receiving"
)

// Open verifies a snapshot file before Dragonboat reads it.
func (e engineFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if strings.HasSuffix(name, snapshotSuffix) {
		err := readSnapshotFile(e.FS, name, func(payload io.Reader) error {
			_, err := io.Copy(io.Discard, payload)
			return err
		})
		if err != nil {
			e.failure.set(err)
			return nil, err
		}
	}
	return e.FS.Open(name, opts...)
}

// errInvalidSnapshot means that a received snapshot cannot be installed. It fails only the transfer.
var errInvalidSnapshot = errors.New("raftnode: invalid snapshot")

// Rename verifies a received snapshot. Dragonboat renames its directory when the last chunk is on
// the disk, and then has Raft replace the log with it. It is too late to refuse the snapshot when
// the state machine reads it.
func (e engineFS) Rename(from, to string) error {
	if strings.HasSuffix(from, receivingSuffix) {
		err := e.verifyReceived(from)
		if errors.Is(err, ErrCorrupt) || errors.Is(err, pebblestore.ErrCorrupt) || errors.Is(err, pebblestore.ErrFormat) {
			return fmt.Errorf("%w: %w", errInvalidSnapshot, err)
		}
		if err != nil {
			return err
		}
	}
	return e.FS.Rename(from, to)
}

func (e engineFS) verifyReceived(dir string) error {
	names, err := e.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if strings.HasSuffix(name, snapshotSuffix) {
			return readSnapshotFile(e.FS, e.PathJoin(dir, name), verifyState)
		}
	}
	return fmt.Errorf("%w: %s has no snapshot file", ErrCorrupt, dir)
}

// verifyState checks the payload of a received snapshot: an empty table of Dragonboat's client
// sessions, followed by an image of the state machine.
func verifyState(payload io.Reader) error {
	var sessions struct{ Capacity, Count uint64 }
	if err := binary.Read(payload, binary.LittleEndian, &sessions); err != nil {
		return corruptIfShort(err)
	}
	if sessions.Capacity == 0 || sessions.Count != 0 {
		return fmt.Errorf("%w: unexpected session table %+v", ErrCorrupt, sessions)
	}
	return pebblestore.VerifyImage(payload)
}

func corruptIfShort(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: snapshot is truncated", ErrCorrupt)
	}
	return err
}

// The layout of Dragonboat's snapshot files: a header, the payload in blocks that each end with a
// CRC-32, and a trailer that begins with the size of the blocks.
const (
	snapshotVersion      = 2
	snapshotHeaderBytes  = 1024
	snapshotBlockBytes   = 2 << 20
	snapshotTrailerBytes = 16
	sizeFieldBytes       = 8
)

// readSnapshotFile checks the header and the size of a snapshot file, and passes its payload to
// read, whose reader checks each block. The error wraps ErrCorrupt if a check fails.
func readSnapshotFile(fs vfs.FS, name string, read func(payload io.Reader) error) error {
	file, err := fs.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	blocks, err := snapshotBlocks(file)
	if err == nil {
		err = read(&blockReader{blocks: blocks})
	}
	if err != nil {
		return fmt.Errorf("snapshot %s: %w", name, err)
	}
	return nil
}

// snapshotBlocks checks the header and the trailer of file, and returns the part between them.
func snapshotBlocks(file vfs.File) (*io.SectionReader, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	header := make([]byte, snapshotHeaderBytes)
	if _, err := io.ReadFull(file, header); err != nil {
		return nil, corruptIfShort(err)
	}
	if !validSnapshotHeader(header) {
		return nil, fmt.Errorf("%w: invalid header", ErrCorrupt)
	}
	size := info.Size() - snapshotHeaderBytes - snapshotTrailerBytes
	recorded := make([]byte, sizeFieldBytes)
	if _, err := file.ReadAt(recorded, snapshotHeaderBytes+size); err != nil {
		return nil, corruptIfShort(err)
	}
	if size <= 0 || binary.LittleEndian.Uint64(recorded) != uint64(size) {
		return nil, fmt.Errorf("%w: the trailer does not match the size of the file", ErrCorrupt)
	}
	return io.NewSectionReader(file, snapshotHeaderBytes, size), nil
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
	err := catchPanic(func() error { return h.Unmarshal(encoded) })
	return err == nil && h.Version == snapshotVersion && h.ChecksumType == raftpb.CRC32IEEE && h.CompressionType == raftpb.NoCompression
}

// blockReader reads the payload from the blocks of a snapshot file.
type blockReader struct {
	blocks *io.SectionReader
	buffer []byte
	unread bytes.Reader // the rest of the current block
}

func (r *blockReader) Read(p []byte) (int, error) {
	if r.unread.Len() == 0 {
		if err := r.next(); err != nil {
			return 0, err
		}
	}
	return r.unread.Read(p)
}

// next reads and checks a block. It returns io.EOF after the last one.
func (r *blockReader) next() error {
	if r.buffer == nil {
		r.buffer = make([]byte, min(r.blocks.Size(), snapshotBlockBytes+crc32.Size))
	}
	n, err := io.ReadFull(r.blocks, r.buffer)
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	end := n - crc32.Size
	if end <= 0 || binary.BigEndian.Uint32(r.buffer[end:]) != crc32.ChecksumIEEE(r.buffer[:end]) {
		return fmt.Errorf("%w: checksum mismatch", ErrCorrupt)
	}
	r.unread.Reset(r.buffer[:end])
	return nil
}
