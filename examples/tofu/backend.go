package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// maxStateBytes limits a state, which is held in memory.
const maxStateBytes = 64 << 20

// backend serves one state for each URL path.
type backend struct {
	locks  *coordinator.Coordinator
	states *states
	hold   time.Duration
}

// lockedError reports that another run has the lock. Its text is the body of that run's LOCK
// request.
type lockedError string

func (e lockedError) Error() string { return string(e) }

func (b *backend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxStateBytes)
	state, err := b.serve(r)
	switch {
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(state)
	case errors.As(err, new(lockedError)):
		http.Error(w, err.Error(), http.StatusLocked)
	case errors.Is(err, coordinator.ErrNotFound), errors.Is(err, token.ErrStale):
		http.Error(w, err.Error(), http.StatusConflict)
	case errors.Is(err, coordinator.ErrInvalid):
		http.Error(w, err.Error(), http.StatusBadRequest)
	default:
		slog.Error("request failed", "method", r.Method, "path", r.URL.Path, "error", err)
		http.Error(w, err.Error(), http.StatusServiceUnavailable) // OpenTofu tries again
	}
}

func (b *backend) serve(r *http.Request) (state []byte, _ error) {
	ctx := r.Context()
	key := "tofu" + r.URL.Path
	switch r.Method {
	case http.MethodGet:
		return b.states.get(ctx, key) // an empty body means that there is no state yet
	case http.MethodPost:
		return nil, b.write(ctx, key, r.URL.Query().Get("ID"), r.Body)
	case "LOCK", "UNLOCK":
		body, err := io.ReadAll(r.Body)
		id := lockID(string(body))
		if err != nil || id == "" {
			return nil, fmt.Errorf("%w: the body must be a JSON object with an ID", coordinator.ErrInvalid)
		}
		if r.Method == "LOCK" {
			return nil, b.lock(ctx, key, id, string(body))
		}
		return nil, b.unlock(ctx, key, id)
	}
	return nil, fmt.Errorf("%w: the method must be GET, POST, LOCK or UNLOCK", coordinator.ErrInvalid)
}

// lockID returns the ID in the body of a LOCK or UNLOCK request, or "". Each run chooses a random
// one.
func lockID(body string) string {
	var info struct{ ID string }
	_ = json.Unmarshal([]byte(body), &info)
	return info.ID
}

func (b *backend) lock(ctx context.Context, key, id, body string) error {
	lease, err := b.locks.TryAcquire(ctx, key, coordinator.WithMetadata(body))
	if errors.Is(err, coordinator.ErrLocked) {
		// If a response was lost, OpenTofu repeats the request and finds its own lock.
		if _, err := b.extend(ctx, key, id); !errors.Is(err, coordinator.ErrNotFound) {
			return err
		}
	}
	if err != nil {
		return err
	}
	defer lease.Release(ctx) // has no effect once the lease is detached

	// The previous run's write may have passed its lock check and still be in progress. Unless
	// the fence rises now, that write could replace the state after this run has read it.
	if err := b.states.guard.Accept(ctx, lease); err != nil {
		return err
	}
	_, err = lease.Detach(ctx, b.hold, coordinator.WithSecret(id))
	return err
}

func (b *backend) write(ctx context.Context, key, id string, state io.Reader) error {
	fence, err := b.extend(ctx, key, id)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(state)
	if err != nil {
		return err
	}
	return b.states.put(ctx, key, fence, body)
}

func (b *backend) unlock(ctx context.Context, key, id string) error {
	handle, err := b.findHandle(ctx, key, id)
	if err == nil {
		err = b.locks.ReleaseDetached(ctx, handle)
	}
	if errors.Is(err, coordinator.ErrNotFound) {
		return nil // the lock has expired, or the request is a retry
	}
	return err
}

// extend extends the lock that has the ID, and returns its token.
func (b *backend) extend(ctx context.Context, key, id string) (token.Token, error) {
	handle, err := b.findHandle(ctx, key, id)
	if err != nil {
		return 0, err
	}
	return handle.Token(), b.locks.ExtendDetached(ctx, handle, b.hold)
}

// findHandle computes the handle of the lock that has the ID.
func (b *backend) findHandle(ctx context.Context, key, id string) (coordinator.Handle, error) {
	info, err := b.locks.Inspect(ctx, key)
	holders := slices.Concat(info.Holders, info.Delayed)
	switch {
	case err != nil:
		return "", err
	case len(holders) == 0:
		return "", fmt.Errorf("%w: the state is not locked", coordinator.ErrNotFound)
	case lockID(holders[0].Metadata) != id:
		return "", lockedError(holders[0].Metadata)
	}
	return coordinator.NewHandle(key, holders[0].Token, id), nil
}
