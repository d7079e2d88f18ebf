package objectfence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/palisade-go/palisade/token"
)

const (
	// MaxNameBytes is the maximum length of a Name.
	MaxNameBytes = 200
	// MaxObjectBytes is the maximum size of an object that is held in memory. It
	// does not apply to Guard.Put and Guard.Open.
	MaxObjectBytes = 64 << 20
)

// Name is an object name: 1 to [MaxNameBytes] characters from a-z, 0-9, '-', '_'
// and '.', not starting with '.'. Such names are safe in URLs and on
// case-insensitive file systems.
type Name string

// Validate returns [token.ErrInvalid] if n is not a valid name.
func (n Name) Validate() error {
	const allowed = "abcdefghijklmnopqrstuvwxyz0123456789-_."
	switch {
	case n == "":
		return fmt.Errorf("%w: empty object name", token.ErrInvalid)
	case len(n) > MaxNameBytes:
		return fmt.Errorf("%w: object name %.64q... is longer than %d bytes", token.ErrInvalid, string(n), MaxNameBytes)
	case n[0] == '.':
		return fmt.Errorf("%w: object name %.64q starts with a dot", token.ErrInvalid, string(n))
	case strings.ContainsFunc(string(n), func(r rune) bool { return !strings.ContainsRune(allowed, r) }):
		return fmt.Errorf("%w: object name %.64q may contain only %s", token.ErrInvalid, string(n), allowed)
	}
	return nil
}

// ETag identifies a state of an object. States with equal content may share an
// ETag.
type ETag string

// Absent is the ETag of an object that does not exist.
const Absent ETag = ""

// Object is the result of [Store.Get].
type Object struct {
	Body []byte
	ETag ETag // never Absent
}

// Store is an object store with conditional writes. It must be safe for
// concurrent use by multiple goroutines and processes. Package storetest tests an
// implementation.
//
// The guard accesses pointers with Get and PutIf, and versions with Open and
// Upload. A missing bucket is an error other than [ErrNotFound].
type Store interface {
	// Get returns a complete, durable object that is at least as new as the last
	// successful PutIf. Its errors include ErrNotFound, ErrTooLarge, and
	// token.ErrInvalid for an invalid name.
	Get(ctx context.Context, name Name) (Object, error)

	// PutIf atomically writes the object if its current ETag equals match. Use
	// Absent to create it. On success the body is durable and visible to later Gets.
	// The result is the new ETag, or Absent if the backend does not report it.
	//
	// ErrPreconditionFailed, ErrRejected, ErrTooLarge and token.ErrInvalid guarantee
	// that the call had no effect. After any other error, the write may have taken
	// effect or may still do so.
	PutIf(ctx context.Context, name Name, body []byte, match ETag) (ETag, error)

	// Open streams an object of any size until ctx is done. Its errors include
	// ErrNotFound, and token.ErrInvalid for an invalid name.
	Open(ctx context.Context, name Name) (io.ReadCloser, error)

	// Upload writes body, which may have any length, under a name that was never
	// used. It reads body to the end with bounded memory. On success the object is
	// durable. It need not be atomic: a partial object may be visible until Upload
	// returns, and may remain after an error.
	Upload(ctx context.Context, name Name, body io.Reader) error

	// List returns all object names that start with prefix, in any order.
	List(ctx context.Context, prefix Name) ([]Name, error)

	// Remove deletes an object. It succeeds if the object does not exist.
	Remove(ctx context.Context, name Name) error
}

// Errors returned by a [Store].
var (
	// ErrNotFound reports that an object does not exist.
	ErrNotFound = errors.New("objectfence: object not found")
	// ErrPreconditionFailed reports that PutIf wrote nothing because the object's
	// ETag did not match.
	ErrPreconditionFailed = errors.New("objectfence: precondition failed")
	// ErrRejected reports that the store rejected a request for another reason, such
	// as missing permissions. Nothing was written.
	ErrRejected = errors.New("objectfence: request rejected by store")
	// ErrETag reports that a response lacks a valid strong ETag.
	ErrETag = errors.New("objectfence: no strong ETag")
	// ErrTooLarge reports that [MaxObjectBytes], [MaxValueBytes] or
	// [MaxPointerBytes] was exceeded. Nothing was written.
	ErrTooLarge = errors.New("objectfence: too large")
)

var (
	// ErrNoConditionalWrites reports that a store cannot be used for fencing. [Check]
	// returns it if the store ignores preconditions. Check and every write return it
	// if the store keeps failing a precondition that holds. A conflict (409) that lasts
	// for seconds looks the same, so a write's error also wraps [token.ErrUnknownOutcome].
	ErrNoConditionalWrites = errors.New("objectfence: store does not support conditional writes")
	// ErrUploadDeleted is returned by [Guard.Put] if [Guard.DeleteUnreferenced]
	// deleted its upload as abandoned. The resource is unchanged.
	ErrUploadDeleted = errors.New("objectfence: upload deleted before it was committed")
	// ErrFormat reports an unsupported pointer format version.
	ErrFormat = errors.New("objectfence: unknown format")
	// ErrCorrupt reports an invalid pointer, or a missing or altered version. Writes
	// to the resource fail until it is repaired, because guessing the fence could
	// accept a stale writer.
	ErrCorrupt = errors.New("objectfence: corrupt object")
)

// CheckName is the object that [Check] writes and leaves in the store.
const CheckName Name = "check"

// Check verifies that store accepts a write exactly if its precondition holds, and returns
// [ErrNoConditionalWrites] if it does not. Call it at startup: a server or proxy
// that ignores If-Match reports success while accepting stale writes.
//
// It costs one Get and five PutIf calls, and one more of each on first use. While
// concurrent checks change the object, it retries until ctx is done. If its writes fail
// otherwise, as on an overloaded server, it makes 24 attempts, with pauses of about 2 seconds
// in total.
func Check(ctx context.Context, store Store) error {
	if store == nil {
		return fmt.Errorf("%w: store is nil", token.ErrInvalid)
	}
	// Ceph 16 fails every If-Match with a quoted ETag. If Check took each failure for a concurrent
	// check, it would retry forever. A limit on all conflicts would instead fail Check when many
	// processes start together. But their checks change the object, so only conflicts on the same
	// content count. One of those is not enough, because S3 also reports a conflict with a write
	// that is still in progress, and may fail.
	var content []byte
	conflicts := 0 // on content
	failures := 0
	for try := 0; ; try++ {
		current, err := readOrCreateCheckObject(ctx, store)
		if err == nil {
			err = checkPreconditions(ctx, store, current.ETag)
		}
		switch {
		case errors.Is(err, errWriteFailed):
			failures++
		case !errors.Is(err, ErrPreconditionFailed):
			return err
		case bytes.Equal(current.Body, content):
			conflicts++
		default:
			content = current.Body
			conflicts = 1
		}
		if failures == maxAttempts || conflicts == maxAttempts {
			return exhausted(err)
		}
		if pauseErr := backoff(ctx, try); pauseErr != nil {
			return fmt.Errorf("%w (then: %w)", err, pauseErr)
		}
	}
}

// errWriteFailed marks an error of PutIf after which a retry may succeed.
var errWriteFailed = errors.New("write failed")

// putUnique writes a random body, which yields a new ETag.
func putUnique(ctx context.Context, store Store, name Name, match ETag) error {
	id, err := newID()
	if err != nil {
		return err
	}
	_, err = store.PutIf(ctx, name, []byte(id+"\n"), match)
	if err != nil && !isRejection(err) && !errors.Is(err, ErrPreconditionFailed) {
		return fmt.Errorf("%w: %w", errWriteFailed, err)
	}
	return err
}

// readOrCreateCheckObject returns the object CheckName. It returns ErrPreconditionFailed if a
// concurrent check has just created that.
func readOrCreateCheckObject(ctx context.Context, store Store) (Object, error) {
	// Read first, because some servers create a mistyped bucket on the first write.
	object, err := store.Get(ctx, CheckName)
	if errors.Is(err, ErrNotFound) {
		if err := putUnique(ctx, store, CheckName, Absent); err != nil {
			return Object{}, fmt.Errorf("check: create: %w", err)
		}
		object, err = store.Get(ctx, CheckName)
	}
	if err != nil {
		return Object{}, fmt.Errorf("check: %w", err)
	}
	return object, nil
}

// checkPreconditions makes four writes that must fail, and one that must succeed. etag is that of
// the object CheckName. It returns ErrPreconditionFailed if a concurrent check has replaced that.
func checkPreconditions(ctx context.Context, store Store, etag ETag) error {
	mustFail := func(desc string, name Name, match ETag) error {
		err := putUnique(ctx, store, name, match)
		switch {
		case err == nil:
			return fmt.Errorf("%w: %s succeeded", ErrNoConditionalWrites, desc)
		case !errors.Is(err, ErrPreconditionFailed):
			return fmt.Errorf("check: %s: %w", desc, err)
		}
		return nil
	}
	if err := mustFail("duplicate create", CheckName, Absent); err != nil {
		return err
	}
	id, err := newID()
	if err != nil {
		return err
	}
	if err := mustFail("replace with wrong ETag", CheckName, ETag(`"`+id+`"`)); err != nil {
		return err
	}
	missing := CheckName + Name("."+id)
	if err := mustFail("replace of a missing object", missing, etag); err != nil {
		if errors.Is(err, ErrNoConditionalWrites) {
			err = errors.Join(err, store.Remove(ctx, missing))
		}
		return err
	}
	if err := putUnique(ctx, store, CheckName, etag); err != nil {
		return fmt.Errorf("check: replace: %w", err)
	}
	return mustFail("replace with outdated ETag", CheckName, etag)
}
