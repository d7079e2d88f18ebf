package objectfence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/palisade-go/palisade/internal/guard"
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
// The guard accesses pointers and receipts with Get and PutIf, and versions with Open and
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
	ErrRejected = guard.NewNotApplied("objectfence: request rejected by store")
	// ErrETag reports that a response lacks a valid strong ETag.
	ErrETag = errors.New("objectfence: no strong ETag")
	// ErrTooLarge reports that [MaxObjectBytes], [MaxValueBytes] or
	// [MaxPointerBytes] was exceeded. Nothing was written.
	ErrTooLarge = guard.NewNotApplied("objectfence: too large")
)

var (
	// ErrNoConditionalWrites reports that a store cannot be used for fencing. [Check] and a guard's
	// writes return it if the store ignores preconditions, or keeps failing one that holds. A
	// conflict (409) that lasts for seconds looks the same, so a write's error may also wrap
	// [token.ErrUnknownOutcome].
	ErrNoConditionalWrites = errors.New("objectfence: store does not support conditional writes")
	// ErrUploadDeleted is returned by [Guard.Put] if [Guard.DeleteUnreferenced]
	// deleted its upload as abandoned. The resource is unchanged.
	ErrUploadDeleted = guard.NewNotApplied("objectfence: upload deleted before it was committed")
	// ErrFormat reports an unsupported format version of a pointer or receipt.
	ErrFormat = errors.New("objectfence: unknown format")
	// ErrCorrupt reports an invalid pointer or receipt, a missing or altered version, or receipts
	// that are newer than their pointer, as after a restore. Writes that need the object fail until
	// it is repaired, because a guess could accept a stale writer, or repeat or skip a write.
	// [Check] returns it for a store that alters what is written.
	ErrCorrupt = errors.New("objectfence: corrupt object")
)
