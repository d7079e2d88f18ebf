package objectfence

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/palisade-go/palisade/token"
)

// maxPuts limits the attempts at one swap when responses are lost.
const maxPuts = 3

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

// reread reloads the pointer after its version was not found. If the pointer is
// unchanged, the version cannot have been superseded, so reread returns
// ErrCorrupt.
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
	object, err := g.store.Get(ctx, v.Name)
	if err != nil {
		return nil, fmt.Errorf("read version %s of %.64q: %w", v.Name, cur.Resource, err)
	}
	if len(object.Body) != v.Bytes || sumOf(object.Body) != v.SHA256 {
		return nil, fmt.Errorf("%w: version %s of %.64q: checksum mismatch", ErrCorrupt, v.Name, cur.Resource)
	}
	if object.Body == nil {
		return []byte{}, nil
	}
	return object.Body, nil
}

func sumOf(body []byte) string {
	sum := sha256.Sum256(body)
	return hex.EncodeToString(sum[:])
}

// updatePointer is the compare-and-swap loop. It replaces the pointer with the
// result of decide, and retries on conflict until ctx is done. A nil result
// leaves the pointer unchanged.
func (g *Guard) updatePointer(ctx context.Context, resource string, decide func(cur state) (*pointer, error)) error {
	unlock, err := g.locks.Lock(ctx, resource)
	if err != nil {
		return contextError(ctx)
	}
	defer unlock()
	for try := 0; ; try++ {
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
			if done, err := g.swap(ctx, cur, *next); done || err != nil {
				return err
			}
		}
		if err := backoff(ctx, try); err != nil {
			return err
		}
	}
}

// swap replaces cur with next. It returns false and no error if it lost a race
// with another writer and its own write can never take effect.
//
// After a lost response the request may still be in flight, so an unchanged
// pointer does not prove that it failed. In that case swap sends the same request
// again. Both copies have the same precondition, so at most one succeeds.
func (g *Guard) swap(ctx context.Context, cur state, next pointer) (done bool, err error) {
	id, err := newID()
	if err != nil {
		return false, err
	}
	body, err := next.withSwap(id).encode()
	if err != nil {
		return false, err
	}
	var lost error // the first ambiguous error
	for range maxPuts {
		_, err := g.store.PutIf(ctx, PointerName(cur.Resource), body, cur.etag)
		if err == nil {
			return true, nil
		}
		definite := errors.Is(err, ErrRejected) || errors.Is(err, ErrTooLarge) || errors.Is(err, token.ErrInvalid)
		if definite && lost == nil {
			return false, fmt.Errorf("swap pointer of %.64q: %w", cur.Resource, err)
		}
		if lost == nil && !errors.Is(err, ErrPreconditionFailed) {
			lost = err
		}
		latest, readErr := g.read(ctx, cur.Resource)
		switch {
		case readErr != nil && lost == nil:
			lost = err // a proxy may have retried a PUT that succeeded
			fallthrough
		case readErr != nil:
			return false, unknownOutcome(cur.Resource, lost, readErr)
		case latest.hasSwap(id):
			return true, nil
		case lost == nil:
			return false, nil // an ordinary conflict
		case latest.lastSwap() == cur.lastSwap():
			continue
		case latest.hasSwapsSince(cur.lastSwap()):
			return false, nil
		default:
			return false, unknownOutcome(cur.Resource, lost, errors.New("too many later swaps"))
		}
	}
	return false, unknownOutcome(cur.Resource, lost, fmt.Errorf("tried %d times", maxPuts))
}

func unknownOutcome(resource string, lost, reason error) error {
	return fmt.Errorf("%w: swap pointer of %.64q: %w (then: %w)", token.ErrUnknownOutcome, resource, lost, reason)
}

const (
	minBackoff = 2 * time.Millisecond
	maxBackoff = 250 * time.Millisecond
)

func backoffLimit(try int) time.Duration {
	return min(maxBackoff, minBackoff<<min(try, 10))
}

// backoff sleeps with exponential backoff and full jitter, or until ctx is done.
func backoff(ctx context.Context, try int) error {
	timer := time.NewTimer(rand.N(backoffLimit(try)))
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return contextError(ctx)
	}
}

// contextError wraps both ctx.Err() and its cause.
func contextError(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if errors.Is(cause, err) {
		return fmt.Errorf("objectfence: %w", cause)
	}
	return fmt.Errorf("objectfence: %w: %w", err, cause)
}
