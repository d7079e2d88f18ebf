package httpfence

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/gofrs/flock"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/token"
)

// Errors of a [DiskStore].
var (
	// ErrInUse reports that this or another process has the directory open.
	ErrInUse = errors.New("httpfence: directory is in use")
	// ErrCorrupt reports that the file of a resource is damaged or has an unknown format. All
	// requests for the resource fail, because guessing its fence could accept a stale writer. To
	// repair it, acquire the resource's lock key exclusively, stop all other requests for it,
	// delete the file and call [Guard.Accept] with that lease.
	//
	// If the damaged file is named "floor", requests fail for all resources without a fence. Delete
	// it only after every process that may still use an expired lease has been restarted.
	ErrCorrupt = errors.New("httpfence: corrupt fence")
)

const (
	lockFile  = "lock"
	floorFile = "floor"
	// floorResource is the name under which the floor is stored like a fence. No resource has it.
	floorResource = ""
)

// DiskStore is a durable [Store] that keeps one small file for each resource in a local
// directory. Only the owner can read the files.
//
// Raising a fence replaces the resource's file, and syncs it and the directory. A call that fails,
// for example on a full disk, can be retried. The number of files is not limited; delete old ones
// with [Guard.PruneFences]. The modification time of a file is the time of its last use.
type DiskStore struct {
	dir string
	// writeFile is osutil.WriteFile, except in tests.
	writeFile func(path string, data []byte, perm fs.FileMode) error

	// mu is read-locked while files are used, so that Close unlocks the directory only afterward.
	mu   sync.RWMutex
	lock *flock.Flock // nil after Close

	// files is locked, by resource, to replace or delete a file.
	files guard.KeyMutex

	// lastDurable maps each resource whose latest Save has failed to the lower of its old and its
	// new fence. A crash can leave either in the file, so only the lower one is certain to hold.
	//
	// Suppose that the fence is 33. A Save of token 34 renames its file into place, and then fails
	// to sync the directory. The client retries. If Load returned 34 from the file, the guard would
	// see no need to save, and run the write. A power loss could then bring back the old file, and
	// the guard would accept token 33 again. Load returns 33 instead, so the retry repeats the
	// whole Save.
	lastDurable sync.Map
}

// OpenDiskStore opens the store in dir, and locks the directory until [DiskStore.Close] is called
// or the process exits. It returns [ErrInUse] if the directory is already locked.
//
// The directory must exist. If it were created here, a mistyped path would act as an empty store,
// which accepts any token. A relative dir is resolved once, so a later change of the working
// directory has no effect. Do not use a network file system.
func OpenDiskStore(dir string) (*DiskStore, error) {
	s, err := openDiskStore(strings.Clone(dir), osutil.SyncDir)
	if err != nil {
		return nil, fmt.Errorf("open fence store %s: %w", dir, err)
	}
	return s, nil
}

func openDiskStore(dir string, syncDir func(string) error) (*DiskStore, error) {
	if dir == "" { // probably an unset variable; Abs would return the working directory
		return nil, fmt.Errorf("%w: the name of the directory is empty", token.ErrInvalid)
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	lock := flock.New(filepath.Join(dir, lockFile), flock.SetFlag(os.O_CREATE|os.O_RDWR), flock.SetPermissions(osutil.PrivateFileMode))
	locked, err := lock.TryLock()
	if err != nil {
		return nil, err
	}
	if !locked {
		return nil, ErrInUse
	}
	// The previous process may have been killed between a rename and the sync of the directory.
	// Load would then return a fence that is not durable yet; see lastDurable.
	if err := syncDir(dir); err != nil {
		return nil, errors.Join(err, lock.Unlock())
	}
	return &DiskStore{dir: dir, writeFile: osutil.WriteFile, lock: lock}, nil
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// s can be printed while it is in use.
func (s *DiskStore) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "httpfence.DiskStore") }

// Close waits for running calls of Load and Save and for the present batch of Prune, and unlocks
// the directory. Later calls return [fs.ErrClosed]. Close may be called more than once.
//
// Call it only after all guarded handlers have returned. Otherwise another process could open the
// store, and run a newer holder's write at the same time as one of them.
func (s *DiskStore) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lock == nil {
		return nil
	}
	err := s.lock.Unlock()
	s.lock = nil
	return err
}

// Load implements [Store]. It returns [ErrCorrupt] if the resource's file is damaged.
func (s *DiskStore) Load(_ context.Context, resource string) (fence token.Token, found bool, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	fence, err = s.loadLocked(resource)
	if err != nil {
		return 0, false, err
	}
	if fence.IsZero() {
		// Read the floor second. Otherwise Prune could raise it and delete the fence between the
		// two reads, and Load would return the old floor.
		floor, err := s.loadLocked(floorResource)
		return floor, false, err
	}
	s.markUsed(resource)
	return fence, true, nil
}

// markUsed records the use of a fence where it outlasts a restart. It does not sync, and ignores
// errors, because a fence that is pruned too early still rejects stale tokens through the floor.
func (s *DiskStore) markUsed(resource string) {
	_ = os.Chtimes(s.path(resource), time.Time{}, time.Now())
}

// loadLocked returns the fence of resource, or zero if it has none.
func (s *DiskStore) loadLocked(resource string) (token.Token, error) {
	if s.lock == nil {
		return 0, fmt.Errorf("fence store %s: %w", s.dir, fs.ErrClosed)
	}
	if fence, ok := s.lastDurable.Load(resource); ok {
		return fence.(token.Token), nil
	}
	path := s.path(resource)
	data, err := readFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		// The resource is new or pruned, unless the whole store has been removed or unmounted.
		_, err = os.Stat(s.lock.Path())
		return 0, err
	}
	if err != nil {
		return 0, err
	}
	fence, ok := decodeFence(resource, data)
	if !ok {
		return 0, fmt.Errorf("%w: file %s of resource %.64q", ErrCorrupt, path, resource)
	}
	return fence, nil
}

func readFile(path string) (data []byte, err error) {
	err = osutil.RetryIfBusy(func() (err error) {
		data, err = os.ReadFile(path)
		return err
	})
	return data, err
}

// Save implements [Store]. It blocks until the fence is durable, even if ctx is done.
func (s *DiskStore) Save(ctx context.Context, resource string, fence token.Token) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	unlock, err := s.files.Lock(context.WithoutCancel(ctx), resource)
	if err != nil {
		return err
	}
	defer unlock()
	return s.saveLocked(resource, fence)
}

// saveLocked replaces the file of resource, which must be locked in s.files.
func (s *DiskStore) saveLocked(resource string, fence token.Token) error {
	previous, err := s.loadLocked(resource)
	if err != nil {
		return err
	}
	path := s.path(resource)
	if err := s.writeFile(path, encodeFence(resource, fence), osutil.PrivateFileMode); err != nil {
		// A resource that still has no file needs no entry. On a full disk, each request for a new
		// resource would otherwise use memory for good.
		if _, statErr := os.Stat(path); !errors.Is(statErr, fs.ErrNotExist) {
			s.lastDurable.Store(strings.Clone(resource), min(previous, fence))
		}
		return err
	}
	s.lastDurable.Delete(resource)
	s.markUsed(resource)
	return nil
}

// path returns the file of a resource. A name can be too long for a file system, or differ from
// another only in case, so the file is named by its hash.
func (s *DiskStore) path(resource string) string {
	if resource == floorResource {
		return filepath.Join(s.dir, floorFile)
	}
	hash := sha256.Sum256([]byte(resource))
	return filepath.Join(s.dir, hex.EncodeToString(hash[:]))
}

// fenceHeaderFormat is the format of the lines that begin a resource's file. The resource's name
// and a checksum follow it.
const fenceHeaderFormat = "httpfence 1\nfence %d\n"

func encodeFence(resource string, fence token.Token) []byte {
	data := fmt.Appendf(nil, fenceHeaderFormat, uint64(fence))
	data = fmt.Appendf(data, "resource %s\n", resource)
	return fmt.Appendf(data, "crc32 %08x\n", crc32.ChecksumIEEE(data))
}

// decodeFence accepts only what encodeFence returns for the same resource.
func decodeFence(resource string, data []byte) (fence token.Token, ok bool) {
	var number uint64
	if _, err := fmt.Sscanf(string(data), fenceHeaderFormat, &number); err != nil {
		return 0, false
	}
	fence = token.Token(number)
	return fence, bytes.Equal(data, encodeFence(resource, fence))
}

// decodeResource returns the resource that a file names, without checking the file.
func decodeResource(data []byte) string {
	_, rest, _ := strings.Cut(string(data), "\nresource ")
	end := strings.LastIndex(rest, "\ncrc32 ") // the name may contain newlines
	return rest[:max(end, 0)]
}
