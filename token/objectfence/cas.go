package objectfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/palisade-go/palisade/internal/guard"
)

// state is a pointer with its ETag, which is Absent if the pointer does not
// exist.
type state struct {
	pointer
	etag ETag
}

func (g *Guard) read(ctx context.Context, resource string) (state, error) {
	if ctx.Err() != nil {
		return state{}, contextError(ctx) // a Store might not check
	}
	object, err := g.store.Get(ctx, PointerName(resource))
	if errors.Is(err, ErrNotFound) {
		return state{pointer: pointer{Format: pointerFormat, Resource: resource}}, nil
	}
	if err != nil {
		return state{}, fmt.Errorf("read pointer of %.64q: %w", resource, err)
	}
	p, err := decodePointer(object.Body, resource)
	return state{p, object.ETag}, err
}

// reread reloads the pointer after its version was not found. That is normal if,
// between the two reads, a writer replaced the version and DeleteUnreferenced
// deleted the old one. But then the pointer has changed. If it has not, the current
// version is lost, and reread returns ErrCorrupt.
func (g *Guard) reread(ctx context.Context, before state) (state, error) {
	latest, err := g.read(ctx, before.Resource)
	if err != nil {
		return state{}, err
	}
	if latest.lastSwap() == before.lastSwap() {
		return state{}, fmt.Errorf("%w: version %s of %.64q is missing", ErrCorrupt, before.Version.Name, before.Resource)
	}
	return latest, nil
}

// fetch returns the verified content of the current version, or nil if there is
// none.
func (g *Guard) fetch(ctx context.Context, cur state) ([]byte, error) {
	v := cur.Version
	if v == nil {
		return nil, nil
	}
	if v.Bytes > MaxObjectBytes {
		return nil, fmt.Errorf("%w: content of %.64q has %d bytes, which exceeds the limit of %d; use Guard.Open",
			ErrTooLarge, cur.Resource, v.Bytes, MaxObjectBytes)
	}
	r, err := g.openVersion(ctx, cur.Resource, *v)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(r)
}

// updatePointer is the compare-and-swap loop. It replaces the pointer with the
// result of decide, and retries on conflict until ctx is done. A nil result
// leaves the pointer unchanged.
func (g *Guard) updatePointer(ctx context.Context, resource string, decide func(cur state) (*pointer, error)) error {
	return g.updatePointerWithID(ctx, resource, newID(), decide)
}

// updatePointerWithID is updatePointer with a given swap ID. All attempts share
// the ID, since at most one of them takes effect.
func (g *Guard) updatePointerWithID(ctx context.Context, resource, id string, decide func(cur state) (*pointer, error)) error {
	if err := g.checkStore(ctx); err != nil {
		return err
	}
	unlock, err := g.locks.Lock(ctx, resource)
	if err != nil {
		return contextError(ctx)
	}
	defer unlock()
	for attempt := 1; ; attempt++ {
		cur, err := g.read(ctx, resource)
		if err != nil {
			return err
		}
		next, err := decide(cur)
		switch {
		case errors.Is(err, errSuperseded):
			// The pointer changed after it was read. Retry.
		case err != nil:
			return err
		case next == nil:
			return nil
		default:
			if err := g.archiveDropped(ctx, cur.pointer, *next); err != nil {
				return err
			}
			done, err := g.swap(ctx, cur, *next, id)
			if done || err != nil {
				return err
			}
		}
		if guard.Backoff(ctx, attempt) != nil {
			return contextError(ctx)
		}
	}
}

// swap replaces cur with next. It returns false and no error if it lost a race
// with another writer and its own write can never take effect.
//
// A failed request does not prove that the write failed. Its response may be lost. Or
// a proxy or HTTP client may send the request twice: the first copy succeeds, and swap
// receives the failed precondition of the second. Treating that as a conflict would
// apply the write again. So swap reads the pointer and looks for its own ID. If more
// swaps have happened since cur than a pointer lists, the ID may have been dropped,
// and the outcome is unknown.
//
// An unchanged pointer proves nothing either, because a copy may still be in flight.
// In that case swap sends the same request again. All copies have the same
// precondition, so at most one succeeds. It pauses before each, because the server may
// be overloaded.
func (g *Guard) swap(ctx context.Context, cur state, next pointer, id string) (done bool, err error) {
	body, err := next.withSwap(id).encode()
	if err != nil {
		return false, err
	}
	var firstErr error
	for attempt := 1; ; attempt++ {
		_, err := g.store.PutIf(ctx, PointerName(cur.Resource), body, cur.etag)
		if err == nil {
			return true, nil
		}
		if isRejection(ctx, err) && firstErr == nil {
			return false, fmt.Errorf("swap pointer of %.64q: %w", cur.Resource, err)
		}
		firstErr = cmp.Or(firstErr, err)
		latest, readErr := g.read(ctx, cur.Resource)
		switch {
		case readErr != nil:
			return false, unknownOutcome(cur.Resource, firstErr, readErr)
		case latest.hasSwap(id):
			return true, nil
		case !latest.hasSwapsSince(cur.lastSwap()):
			return false, unknownOutcome(cur.Resource, firstErr, errors.New("too many later swaps"))
		case latest.lastSwap() != cur.lastSwap():
			return false, nil // an ordinary conflict
		case attempt == maxAttempts:
			return false, unknownOutcome(cur.Resource, firstErr, exhausted(err))
		}
		if guard.Backoff(ctx, attempt) != nil {
			return false, unknownOutcome(cur.Resource, firstErr, contextError(ctx))
		}
	}
}

func unknownOutcome(resource string, putErr, reason error) error {
	return guard.UnknownOutcome(fmt.Errorf("swap pointer of %.64q: %w (then: %w)", resource, putErr, reason))
}
