package pebbleutil

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// SyncedFile is the name of the file in which [RecordSyncs] keeps its records.
const SyncedFile = "SYNCED"

// syncedFileBytes is the size of SyncedFile. It is one sector, so a write is rarely torn.
const syncedFileBytes = 512

// RecordSyncs returns a file system for one database. It records how much of each write-ahead log
// (WAL) and manifest has been synced, so that [Verify] can detect the loss of any of that.
//
// Pebble cannot. A crash may leave an incomplete record at the end of these files, so Pebble takes
// damage there for the end of the file, and it does not know which WALs should exist. Suppose that
// a cleanup job deletes "*.log". The database would open without an error, and without the votes
// and log entries that it had acknowledged.
//
// The records are written after each sync, but are not synced themselves. They are therefore exact
// after a crash of the process, and may understate what was synced after a power loss. They never
// overstate it: a file's record is durably removed before the file is.
func RecordSyncs(fsys vfs.FS) vfs.FS { return &syncRecorder{FS: fsys} }

// prefix describes the first bytes of a file.
type prefix struct {
	Length   int64
	Checksum uint32 // CRC-32C
}

// Write extends p by data.
func (p *prefix) Write(data []byte) (int, error) {
	p.Length += int64(len(data))
	p.Checksum = crc32.Update(p.Checksum, castagnoli, data)
	return len(data), nil
}

func isWAL(name string) bool      { return strings.HasSuffix(name, ".log") }
func isManifest(name string) bool { return strings.HasPrefix(name, "MANIFEST-") }

type syncRecorder struct {
	vfs.FS

	// syncing keeps file open during a sync. Pebble may still be removing files when it unlocks
	// the directory. It is acquired before mu.
	syncing sync.Mutex

	mu     sync.Mutex
	file   vfs.File          // SyncedFile; nil unless the directory is locked
	synced map[string]prefix // by file name
	buffer [syncedFileBytes]byte
}

func (r *syncRecorder) Unwrap() vfs.FS { return r.FS }

// Lock locks the database's directory, and keeps SyncedFile open until it is unlocked. That file is
// durable before Pebble creates a database; see checkSyncedFileExists.
func (r *syncRecorder) Lock(name string) (io.Closer, error) {
	lock, err := r.FS.Lock(name)
	if err != nil {
		return nil, err
	}
	dir := r.PathDir(name)
	synced, err := readSynced(r.FS, dir)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	file, err := r.FS.OpenReadWrite(r.PathJoin(dir, SyncedFile), vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	r.mu.Lock()
	r.file = file
	r.synced = synced
	err = r.writeLocked()
	r.mu.Unlock()
	if err == nil {
		err = file.Sync()
	}
	if err == nil {
		err = syncDir(r.FS, dir)
	}
	unlock := recorderLock{lock, r}
	if err != nil {
		return nil, errors.Join(err, unlock.Close())
	}
	return unlock, nil
}

type recorderLock struct {
	io.Closer
	recorder *syncRecorder
}

func (l recorderLock) Close() error {
	r := l.recorder
	r.syncing.Lock()
	defer r.syncing.Unlock()
	r.mu.Lock()
	file := r.file
	r.file = nil
	r.mu.Unlock()
	if file != nil {
		// If the latest records are lost, the database is only verified less thoroughly.
		_ = file.Sync()
		_ = file.Close()
	}
	return l.Closer.Close()
}

func (r *syncRecorder) records(path string) bool {
	name := r.PathBase(path)
	return isWAL(name) || isManifest(name)
}

func (r *syncRecorder) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if !r.records(path) {
		return r.FS.Create(path, category)
	}
	// Pebble uses the name of a manifest again if a crash kept it from becoming the current one.
	if r.hasRecord(path) {
		if err := r.forget(path); err != nil {
			return nil, err
		}
	}
	file, err := r.FS.Create(path, category)
	if err != nil {
		return nil, err
	}
	return &recordedFile{File: file, recorder: r, name: r.PathBase(path)}, nil
}

// ReuseForWrite recycles a WAL.
func (r *syncRecorder) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := r.forget(from); err != nil {
		return nil, err
	}
	file, err := r.FS.ReuseForWrite(from, to, category)
	if err != nil {
		return nil, err
	}
	return &recordedFile{File: file, recorder: r, name: r.PathBase(to)}, nil
}

func (r *syncRecorder) Remove(path string) error {
	if r.records(path) {
		if err := r.forget(path); err != nil {
			return err
		}
	}
	return r.FS.Remove(path)
}

func (r *syncRecorder) hasRecord(path string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, ok := r.synced[r.PathBase(path)]
	return ok
}

// forget durably removes the record of a file. It syncs even if there is none, because an earlier
// process may have removed the record and crashed before its sync.
func (r *syncRecorder) forget(path string) error {
	r.syncing.Lock()
	defer r.syncing.Unlock()
	r.mu.Lock()
	file := r.file
	delete(r.synced, r.PathBase(path))
	err := r.writeLocked()
	r.mu.Unlock()
	if err != nil {
		return err
	}
	return file.Sync() // without mu, so that syncs of the WAL do not wait for it
}

// record notes that a prefix of a file is durable. If that fails, the earlier record remains true.
func (r *syncRecorder) record(name string, p prefix) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.synced[name] = p
	_ = r.writeLocked()
}

// writeLocked writes SyncedFile. Each record is the length of the name in one byte, the name, and
// the prefix in big-endian order. Zeros and a checksum fill the rest. There is room for 19
// records, and Pebble keeps about half as many files. Any others are left out.
func (r *syncRecorder) writeLocked() error {
	if r.file == nil {
		return fs.ErrClosed
	}
	const capacity = syncedFileBytes - ChecksumBytes
	clear(r.buffer[:])
	data := r.buffer[:0]
	for name, p := range r.synced {
		if len(data)+1+len(name)+prefixBytes > capacity {
			break
		}
		data = append(data, byte(len(name)))
		data = append(data, name...)
		data = binary.BigEndian.AppendUint64(data, uint64(p.Length))
		data = binary.BigEndian.AppendUint32(data, p.Checksum)
	}
	_, err := r.file.WriteAt(AppendChecksum(nil, data[:capacity]), 0)
	return err
}

// prefixBytes is the size of an encoded prefix.
const prefixBytes = 8 + 4

// readSyncedFile returns the content of the SyncedFile of dir.
func readSyncedFile(fsys vfs.FS, dir string) ([]byte, error) {
	file, err := fsys.Open(fsys.PathJoin(dir, SyncedFile))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, syncedFileBytes))
}

// readSynced returns the records in the SyncedFile of dir. There are none if that file is missing
// or damaged.
func readSynced(fsys vfs.FS, dir string) (map[string]prefix, error) {
	synced := map[string]prefix{}
	data, err := readSyncedFile(fsys, dir)
	if errors.Is(err, fs.ErrNotExist) {
		return synced, nil
	}
	if err != nil {
		return nil, err
	}
	data, _ = VerifyChecksum(nil, data, fs.ErrInvalid) // nil if damaged
	for len(data) > 0 && data[0] != 0 {
		nameEnd := 1 + int(data[0])
		if len(data) < nameEnd+prefixBytes {
			break
		}
		var p prefix
		_, _ = binary.Decode(data[nameEnd:], binary.BigEndian, &p) // the length was checked
		synced[string(data[1:nameEnd])] = p
		data = data[nameEnd+prefixBytes:]
	}
	return synced, nil
}

// checkSyncedFileExists returns an error if the SyncedFile of the database in dir is missing,
// truncated or all zeros, which no crash can cause. Without this check:
//
//  1. An operator moves a data directory. The tool is interrupted after the tables and the
//     manifest.
//  2. The WALs are missing, and so is their record. The rest is a valid database with an earlier
//     state.
//  3. The node has forgotten a lock, and grants its key again.
//
// The zeros are left by a tool that sets the length of a file before it writes. Any other checksum
// mismatch is tolerated: the file is overwritten without a sync, so a power loss may leave parts of
// two versions.
func checkSyncedFileExists(fsys vfs.FS, dir string) error {
	data, err := readSyncedFile(fsys, dir)
	if err != nil {
		return err
	}
	if len(data) < syncedFileBytes {
		return fmt.Errorf("%s has %d bytes, want %d", SyncedFile, len(data), syncedFileBytes)
	}
	if len(bytes.Trim(data, "\x00")) == 0 {
		return fmt.Errorf("%s has only zeros", SyncedFile)
	}
	return nil
}

// verifySynced checks that the files in dir still begin with the bytes that were synced.
func verifySynced(fsys vfs.FS, dir string) error {
	synced, err := readSynced(fsys, dir)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(synced)) {
		want := synced[name]
		got, err := readPrefix(fsys, fsys.PathJoin(dir, name), want.Length)
		switch {
		case errors.Is(err, fs.ErrNotExist) && isManifest(name):
			// Pebble syncs a new manifest before its directory entry, so a power loss can remove
			// it. Pebble itself notices if the current manifest is missing.
		case err != nil:
			return err
		case got.Length < want.Length:
			return fmt.Errorf("%s has %d bytes, but %d were synced", name, got.Length, want.Length)
		case got != want:
			return fmt.Errorf("%s: checksum mismatch", name)
		}
	}
	return nil
}

// readPrefix reads up to length bytes of a file.
func readPrefix(fsys vfs.FS, path string, length int64) (p prefix, err error) {
	file, err := fsys.Open(path)
	if err != nil {
		return p, err
	}
	defer file.Close()
	_, err = io.Copy(&p, io.LimitReader(file, length))
	return p, err
}

// recordedFile is a WAL or a manifest. Pebble writes those sequentially, and does not write and
// sync one concurrently.
type recordedFile struct {
	vfs.File
	recorder *syncRecorder
	name     string
	written  prefix
	failed   bool // a write or sync has failed, so the content is unknown
}

func (f *recordedFile) Write(p []byte) (int, error) {
	_, _ = f.written.Write(p) // first, because a vfs.File may modify p
	n, err := f.File.Write(p)
	f.failed = f.failed || err != nil
	return n, err
}

func (f *recordedFile) Sync() error     { return f.afterSync(f.File.Sync()) }
func (f *recordedFile) SyncData() error { return f.afterSync(f.File.SyncData()) }

func (f *recordedFile) afterSync(err error) error {
	f.failed = f.failed || err != nil
	if !f.failed {
		f.recorder.record(f.name, f.written)
	}
	return err
}
