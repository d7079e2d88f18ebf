package httpfence

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/token"
)

// Prune implements [Store]. It reads every file, and writes the floor at most once for 256 files.
// If a file is damaged or unreadable, Prune keeps it, prunes the others and then returns its error.
func (s *DiskStore) Prune(ctx context.Context, prefix string, cutoff time.Time) (deleted int64, err error) {
	dir, err := os.Open(s.dir)
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	var unreadable error
	for {
		names, err := dir.Readdirnames(pruneBatchSize)
		if errors.Is(err, io.EOF) {
			return deleted, unreadable
		}
		if err != nil {
			return deleted, err
		}
		var batch []fenceFile
		for _, name := range names {
			file, prunable, err := s.examine(name, cutoff)
			unreadable = cmp.Or(unreadable, err)
			if prunable && strings.HasPrefix(file.resource, prefix) {
				batch = append(batch, file)
			}
		}
		n, err := s.pruneBatch(ctx, batch, cutoff)
		deleted += n
		if err != nil {
			return deleted, err
		}
	}
}

// fenceFile is the name and the content of a resource's file.
type fenceFile struct {
	name     string
	resource string
	fence    token.Token
}

// examine reads a file of the directory, and reports whether it is a fence that may be pruned.
func (s *DiskStore) examine(name string, cutoff time.Time) (file fenceFile, prunable bool, err error) {
	if hash, err := hex.DecodeString(name); err != nil || len(hash) != sha256.Size {
		return fenceFile{}, false, nil // the lock, the floor or a temporary file
	}
	path := filepath.Join(s.dir, name)
	data, readErr := readFile(path)
	info, statErr := os.Stat(path)
	err = cmp.Or(readErr, statErr)
	if errors.Is(err, fs.ErrNotExist) {
		return fenceFile{}, false, nil // another Prune has deleted it
	}
	if err != nil {
		return fenceFile{}, false, err
	}
	resource := decodeResource(data)
	fence, ok := decodeFence(resource, data)
	if !ok || s.path(resource) != path {
		return fenceFile{}, false, fmt.Errorf("%w: file %s", ErrCorrupt, path)
	}
	stored := storedFence{token: fence, used: info.ModTime()}
	return fenceFile{name: name, resource: resource, fence: fence}, stored.prunable(cutoff), nil
}

// pruneBatch makes a floor durable that covers the files, and then deletes them. In the other
// order, a crash between the steps would leave nothing that rejects their stale holders.
//
// The deletions need no sync. A power loss can bring a file back only if its resource has not been
// written since, because that write would have saved a new file.
func (s *DiskStore) pruneBatch(ctx context.Context, batch []fenceFile, cutoff time.Time) (deleted int64, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var highest token.Token
	for _, file := range batch {
		highest = max(highest, file.fence)
	}
	if err := s.raiseFloor(ctx, highest); err != nil {
		return 0, err
	}
	for _, file := range batch {
		ok, err := s.deleteIfUnchanged(ctx, file, cutoff)
		if err != nil {
			return deleted, err
		}
		if ok {
			deleted++
		}
	}
	return deleted, nil
}

// raiseFloor makes the floor at least t. It fails if ctx is done or the store is closed, even if
// the floor is high enough.
func (s *DiskStore) raiseFloor(ctx context.Context, t token.Token) error {
	unlock, err := s.files.Lock(ctx, floorResource)
	if err != nil {
		return err
	}
	defer unlock()
	floor, err := s.loadLocked(floorResource)
	if err != nil || floor >= t {
		return err
	}
	return s.saveLocked(floorResource, t)
}

// deleteIfUnchanged deletes a file unless it has been used since it was examined.
//
// Suppose that Prune reads fence 33, and a request saves 34 while Prune raises the floor to 33.
// Deleting the file would admit 33 again. The file's time does not rule that out, because the clock
// may have been set back, so the fences are compared too.
func (s *DiskStore) deleteIfUnchanged(ctx context.Context, file fenceFile, cutoff time.Time) (bool, error) {
	unlock, err := s.files.Lock(ctx, file.resource)
	if err != nil {
		return false, err
	}
	defer unlock()
	latest, prunable, err := s.examine(file.name, cutoff)
	if !prunable || latest.fence != file.fence {
		return false, err
	}
	if err := osutil.RetryIfBusy(func() error { return os.Remove(s.path(file.resource)) }); err != nil {
		return false, err
	}
	s.lastDurable.Delete(file.resource)
	return true, nil
}
