package objectfence

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

const (
	// DefaultMaxIdempotencyKeys is the default for Config.MaxIdempotencyKeys.
	DefaultMaxIdempotencyKeys = 64
	// IdempotencyKeysLimit is the upper bound for Config.MaxIdempotencyKeys.
	IdempotencyKeysLimit = 128
	// MaxValueBytes is the maximum length of Update.Value.
	MaxValueBytes = 1024
)

// minPointerReceipts keeps a write from dropping the pointer's newest receipt. Otherwise a writer
// archives that receipt, its swap fails, and the next writer reports the copy as a restore.
const minPointerReceipts = 2

// Config configures a [Guard].
type Config struct {
	// Store holds the objects. Required.
	Store Store
	// MaxIdempotencyKeys does not limit how many keys a guard remembers: older keys are not
	// forgotten. It is the number of receipts kept in a resource's pointer, which every call reads.
	// Each older receipt moves to an object of its own, and stays until Guard.PruneReceiptsOf
	// deletes it. Zero means DefaultMaxIdempotencyKeys, 1 is treated as 2, and the maximum is
	// IdempotencyKeysLimit.
	MaxIdempotencyKeys int
}

// Guard protects resources in a [Store]. It is safe for concurrent use, and
// guards in different processes may share a store. Its methods block on the store
// until their context is done.
//
// The key of a [token.Lease] names the resource. If you have only a token, pass a [token.Write]. A
// write returns [token.ErrInvalid] if the lease has a shared key or is of a semaphore. So does any
// call that would cover several keys of a lease set, because a store swaps one object at a time. A
// call for each key is possible, but those calls are not atomic together. A pointer has no room for
// a [token.Fingerprint], so a write with one is invalid too.
//
// Until the store has passed [Check] once for this guard, each call that may change a pointer waits
// for Check first, and returns its error. So reuse a guard. Concurrent calls share one check. It
// has the context values of the call that started it. If that call gives up, the check continues
// until the store leaves a request unanswered for 3 seconds. A call that is still waiting then
// starts a new one. The error of a call that gives up quotes the last failure of a check, if there
// was one. A guard that only reads needs no right to write.
type Guard struct {
	store   Store
	maxKeys int
	checked atomic.Bool // the store has passed Check

	mu           sync.Mutex
	checking     *sharedCheck // the check that is running or has passed; guarded by mu
	checkFailure error        // the last one of any check; guarded by mu

	// locks keeps writers in this process from racing and uploading versions that
	// are never used. Correctness does not depend on it.
	locks guard.KeyMutex
}

// Content is the current state of a resource.
type Content struct {
	// Body is nil if nothing was written yet.
	Body []byte
	// Token is the highest token accepted, or zero if there is none.
	Token token.Token
}

// New returns a guard, or [token.ErrInvalid] if config is invalid. It does not
// contact the store.
func New(config Config) (*Guard, error) {
	var errs []error
	if config.Store == nil {
		errs = append(errs, fmt.Errorf("%w: Store is nil", token.ErrInvalid))
	}
	if config.MaxIdempotencyKeys < 0 || config.MaxIdempotencyKeys > IdempotencyKeysLimit {
		errs = append(errs,
			fmt.Errorf("%w: MaxIdempotencyKeys is %d, want 0 to %d", token.ErrInvalid, config.MaxIdempotencyKeys, IdempotencyKeysLimit))
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	maxKeys := cmp.Or(config.MaxIdempotencyKeys, DefaultMaxIdempotencyKeys)
	return &Guard{store: config.Store, maxKeys: max(maxKeys, minPointerReceipts)}, nil
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// g can be printed while it is in use.
func (g *Guard) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "objectfence.Guard") }

// Accept raises the fence of the lease's key to its token without changing the content. A new
// holder calls it before reading.
//
// It blocks and fails like [Guard.Do], and returns [token.ErrInvalid] if lease has an idempotency
// key. It costs one Get, plus one PutIf if the fence changes.
func (g *Guard) Accept(ctx context.Context, lease token.Lease) error {
	w, err := guard.SingleWrite(lease)
	if err != nil {
		return err
	}
	if w.IdempotencyKey != "" {
		return fmt.Errorf("%w: Accept takes no idempotency key", token.ErrInvalid)
	}
	return g.updatePointer(ctx, w.Resource, func(cur state) (*pointer, error) {
		if err := w.CheckFence(cur.Token); err != nil {
			return nil, err
		}
		return raise(cur, w), nil
	})
}

// ResetFence lowers the fence of r.Resource from r.From to r.To. See [token.Reset] for when and
// how to do that safely. It keeps the content and the receipts, but lowers the tokens of those in
// the pointer to at most r.To. A concurrent write may return [token.ErrUnknownOutcome].
//
// It returns [token.ErrFenceChanged] if the fence is another one, and [token.ErrInvalid] if r is
// invalid. Otherwise it blocks and fails like [Guard.Accept], and can be retried.
func (g *Guard) ResetFence(ctx context.Context, r token.Reset) error {
	if err := r.Validate(); err != nil {
		return err
	}
	// Suppose a Put has uploaded its version when the fence becomes too high. DeleteUnreferenced
	// deletes the version, because its token is stale. After the reset the token may pass again,
	// and Put would commit a missing object. Replacing all swap IDs prevents that; see isPending.
	swaps := make([]string, maxSwaps)
	for i := range swaps {
		swaps[i] = newID()
	}
	return g.updatePointer(ctx, r.Resource, func(cur state) (*pointer, error) {
		if err := r.CheckFence(cur.Token); err != nil || cur.Token == r.To {
			return nil, err
		}
		next := cur.pointer
		next.Token = r.To
		next.Swaps = swaps
		next.Operations = slices.Clone(next.Operations)
		for i, o := range next.Operations {
			next.Operations[i].Token = min(o.Token, r.To)
		}
		return &next, nil
	})
}

// Highest returns the highest token accepted for resource, or zero if there is
// none. It costs one Get. Errors wrap [token.ErrInvalid], [ErrCorrupt],
// [ErrFormat] or a store error.
func (g *Guard) Highest(ctx context.Context, resource string) (token.Token, error) {
	if err := guard.ValidateResource(resource); err != nil {
		return 0, err
	}
	cur, err := g.read(ctx, resource)
	return cur.Token, err
}

// Current returns the verified content of resource. It costs two reads, and
// retries if the version is replaced and deleted between them. Its errors are
// those of [Guard.Highest], and [ErrTooLarge] if the content is longer than
// [MaxObjectBytes]; use [Guard.Open] for such content.
func (g *Guard) Current(ctx context.Context, resource string) (content Content, err error) {
	err = g.withCurrent(ctx, resource, func(cur state) error {
		body, err := g.fetch(ctx, cur)
		if err == nil {
			content = Content{Body: body, Token: cur.Token}
		}
		return err
	})
	return content, err
}

// withCurrent calls load with the current pointer, and again with a newer pointer
// whenever load returns ErrNotFound.
func (g *Guard) withCurrent(ctx context.Context, resource string, load func(cur state) error) error {
	if err := guard.ValidateResource(resource); err != nil {
		return err
	}
	cur, err := g.read(ctx, resource)
	for err == nil {
		err = load(cur)
		if !errors.Is(err, ErrNotFound) {
			break
		}
		cur, err = g.reread(ctx, cur)
	}
	return err
}

// Read is like [Guard.Current] but returns a [*token.StaleError] if the token of lease is below the
// fence stored with the content. It is for holders of a shared lease and does not raise the fence,
// so a stale writer can still write between two calls.
func (g *Guard) Read(ctx context.Context, lease token.Lease) (Content, error) {
	w, err := guard.SingleRead(lease)
	if err != nil {
		return Content{}, err
	}
	content, err := g.Current(ctx, w.Resource)
	if err != nil {
		return Content{}, err
	}
	if err := w.CheckFence(content.Token); err != nil {
		return Content{}, err
	}
	return content, nil
}

// writeOf returns the only write of lease. It refuses a fingerprint, because a caller would rely on
// it to detect a reused idempotency key.
func writeOf(lease token.Lease) (token.Write, error) {
	w, err := guard.SingleWrite(lease)
	if err != nil {
		return token.Write{}, err
	}
	if !w.Fingerprint.IsZero() {
		return token.Write{}, fmt.Errorf("%w: objectfence cannot store a fingerprint: "+
			"return it in Update.Value, and compare that with the value of a replayed receipt", token.ErrInvalid)
	}
	return w, nil
}

// raise returns the pointer with its fence raised to w.Token, or nil if it would
// not change.
func raise(cur state, w token.Write) *pointer {
	if w.Token <= cur.Token {
		return nil
	}
	next := cur.pointer
	next.Token = w.Token
	return &next
}

// Update is the result of the change function passed to [Guard.Do].
type Update struct {
	// Body is the new content, at most MaxObjectBytes long. To erase existing content, use an empty
	// slice. A nil one then fails with [token.ErrInvalid], because a zero Update looks like no
	// change.
	Body []byte
	// Value is returned in the receipt. It is at most MaxValueBytes long.
	Value []byte
}

// errSuperseded reports that the pointer changed after it was read.
var errSuperseded = errors.New("pointer superseded")

// Do atomically replaces the content of the lease's key with the result of change, raises the fence
// to its token, and records its idempotency key if it has one. If the key is already recorded, Do
// raises the fence if necessary and returns the original receipt without calling change, even for a
// stale token.
//
// The change function receives a copy of the current content, or nil before the
// first write. Do calls it again after each conflict until ctx is done, so it
// must have no side effects. It deadlocks if it writes to the same resource
// through g. Each attempt costs three reads and two writes. An idempotency key adds two
// reads, and one write once the pointer is full of receipts. If the store fails the swap, as an
// overloaded one does, Do tries the swap up to 24 times, with pauses of about 2 seconds in total.
//
// Do returns a [*token.StaleError] for a stale token and [token.ErrInvalid] for
// invalid arguments. It may also return [ErrTooLarge], [ErrCorrupt], [ErrFormat],
// [ErrNoConditionalWrites], or an error from change, ctx or the store. After an error
// or panic the resource is unchanged, unless the error is [token.ErrUnknownOutcome].
// An unused version may remain; see [Guard.DeleteUnreferenced].
func (g *Guard) Do(
	ctx context.Context, lease token.Lease, change func(ctx context.Context, old []byte) (Update, error),
) (receipt token.Receipt, err error) {
	w, err := writeOf(lease)
	if err != nil {
		return token.Receipt{}, err
	}
	if change == nil {
		return token.Receipt{}, fmt.Errorf("%w: nil change for resource %.64q", token.ErrInvalid, w.Resource)
	}
	err = g.updatePointer(ctx, w.Resource, func(cur state) (*pointer, error) {
		recorded, found, err := g.findReceipt(ctx, cur.pointer, w.IdempotencyKey)
		if err != nil {
			return nil, err
		}
		if found {
			receipt = recorded
			return raise(cur, w), nil
		}
		if err := w.CheckFence(cur.Token); err != nil {
			return nil, err
		}
		next, value, err := g.prepare(ctx, cur, w, change)
		receipt = token.Receipt{Token: w.Token, Value: value}
		return next, err
	})
	if err != nil {
		return token.Receipt{}, err
	}
	return receipt, nil
}

// prepare calls change and uploads the new version. It returns the new pointer
// and the receipt's value.
func (g *Guard) prepare(
	ctx context.Context, cur state, w token.Write, change func(ctx context.Context, old []byte) (Update, error),
) (*pointer, []byte, error) {
	old, err := g.fetch(ctx, cur)
	if errors.Is(err, ErrNotFound) {
		if _, err := g.reread(ctx, cur); err != nil {
			return nil, nil, err
		}
		return nil, nil, errSuperseded
	}
	if err != nil {
		return nil, nil, err
	}
	update, err := change(ctx, old)
	if err != nil {
		return nil, nil, err
	}
	if update.Body == nil && len(old) > 0 {
		return nil, nil, fmt.Errorf("%w: Update.Body is nil: return the old content to keep it, or []byte{} to erase it", token.ErrInvalid)
	}
	if len(update.Body) > MaxObjectBytes {
		return nil, nil, fmt.Errorf("%w: content of %d bytes exceeds the limit of %d",
			ErrTooLarge, len(update.Body), MaxObjectBytes)
	}
	if len(update.Value) > MaxValueBytes {
		return nil, nil, fmt.Errorf("%w: value of %d bytes exceeds the limit of %d",
			ErrTooLarge, len(update.Value), MaxValueBytes)
	}
	v, uploadErr := g.upload(ctx, versionName(w, newID()), bytes.NewReader(update.Body))
	// Read the pointer again, to detect a conflict before the swap if possible. The
	// change function and the upload can be slow, and other writers may have swapped
	// more than maxSwaps times meanwhile. Our swap would be rejected, and the pointer
	// would no longer list every swap since cur. Since swap could not rule out that ours
	// was among them, it would report an unknown outcome. Here nothing has been sent
	// yet, so starting over is safe.
	latest, err := g.read(ctx, w.Resource)
	if err == nil && latest.lastSwap() != cur.lastSwap() {
		return nil, nil, errSuperseded
	}
	if err := cmp.Or(uploadErr, err); err != nil {
		return nil, nil, fmt.Errorf("write version of %.64q: %w", w.Resource, err)
	}
	return g.withVersion(cur, w, v, update.Value), cloneValue(update.Value), nil
}

// withVersion returns the pointer that commits w with content v.
func (g *Guard) withVersion(cur state, w token.Write, v version, value []byte) *pointer {
	next := cur.pointer
	next.Token = w.Token
	next.Version = &v
	if w.IdempotencyKey != "" {
		next.Operations = append(slices.Clone(next.Operations), operation{w.IdempotencyKey, w.Token, cloneValue(value)})
		next.Operations = next.Operations[max(0, len(next.Operations)-g.maxKeys):]
	}
	return &next
}

// cloneValue copies value and normalizes empty to nil, so that original and
// replayed receipts are equal.
func cloneValue(value []byte) []byte { return append([]byte(nil), value...) }

// DeleteUnreferenced deletes the versions of resource that are not current and
// never will be. It returns the number deleted, even if it fails. It needs no
// lease and may run at any time in any process.
//
// A listed version may belong to a write in progress. DeleteUnreferenced therefore
// first swaps the pointer, keeping its fence and version, which makes [Guard.Do]
// start over. So the interval between calls must far exceed the time of a write.
//
// It keeps an uncommitted upload of [Guard.Put] until the fence exceeds its token or the pointer
// has changed 32 times. It deletes nothing if the resource has no pointer. A [Reader] of a replaced
// version may fail once that is deleted.
//
// It blocks and fails like [Guard.Accept], but checks no token. It costs one List
// and one Get. If there is anything to delete, it adds one PutIf, and one Remove
// per version, with up to 32 at a time.
func (g *Guard) DeleteUnreferenced(ctx context.Context, resource string) (deleted int, err error) {
	if err := guard.ValidateResource(resource); err != nil {
		return 0, err
	}
	// List before reading the pointer. In the other order, a writer could upload and
	// commit a version between the two steps. That version would be listed but not named
	// by the pointer that was read, and would look unreferenced.
	listed, err := g.store.List(ctx, VersionPrefix(resource))
	if err != nil {
		return 0, fmt.Errorf("list versions of %.64q: %w", resource, err)
	}
	var garbage []Name
	err = g.updatePointer(ctx, resource, func(cur state) (*pointer, error) {
		if cur.etag == Absent {
			// A listed version may belong to the resource's first write, which is about to
			// create the pointer. Only a swap could stop that write, and we have no token
			// to create a pointer with. So delete nothing.
			garbage = nil
			return nil, nil
		}
		garbage = slices.DeleteFunc(slices.Clone(listed), func(name Name) bool {
			current := cur.Version != nil && cur.Version.Name == name
			return current || cur.isPending(name)
		})
		if len(garbage) == 0 {
			return nil, nil
		}
		return &cur.pointer, nil
	})
	if err != nil {
		return 0, err
	}
	count, err := deleteEach(garbage, func(name Name) (bool, error) {
		if err := g.store.Remove(ctx, name); err != nil {
			return false, fmt.Errorf("delete version of %.64q: %w", resource, err)
		}
		return true, nil
	})
	return int(count), err
}
