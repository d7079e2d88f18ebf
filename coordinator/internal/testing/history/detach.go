package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// Detach calls and records [coordinator.Lease.Detach]. It returns [ErrInvalid] for a lease set.
func (l *Lease) Detach(ctx context.Context, d time.Duration, opts ...coordinator.DetachOption) (coordinator.Handle, error) {
	lease, ok := l.held.(*coordinator.Lease)
	if !ok {
		return "", fmt.Errorf("%w: a lease set cannot be detached", ErrInvalid)
	}
	call := l.client.begin(Record{Kind: Detach, Keys: l.request.Keys, Tokens: l.request.Tokens, Duration: d})
	// The lease may end from now on, whatever Remaining has reported.
	l.update(func() { l.heldUntil = min(l.heldUntil, call.Call) })
	h, err := lease.Detach(ctx, d, opts...)
	call.finish(err)

	ended := errors.Is(lease.Err(), coordinator.ErrReleased)
	r := l.client.recorder
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, open := r.open[l]; open && ended {
		l.endLocked(Unknown)
	}
	return h, err
}

// ExtendDetached calls and records [coordinator.Coordinator.ExtendDetached].
func (c *Client) ExtendDetached(ctx context.Context, h coordinator.Handle, d time.Duration) error {
	call := c.begin(Record{Kind: Detach, Keys: []string{h.Key()}, Tokens: []token.Token{h.Token()}, Duration: d})
	err := c.coordinator.ExtendDetached(ctx, h, d)
	call.finish(err)
	return err
}

// ReleaseDetached calls and records [coordinator.Coordinator.ReleaseDetached].
func (c *Client) ReleaseDetached(ctx context.Context, h coordinator.Handle) error {
	call := c.begin(Record{Kind: Release, Keys: []string{h.Key()}, Tokens: []token.Token{h.Token()}})
	err := c.coordinator.ReleaseDetached(ctx, h)
	call.finish(err)
	return err
}

// withDetached returns the End of a lease with the period in which its detached lock ends. calls
// lists the Detach and Release records of the lease that may have had an effect.
func withDetached(end Record, calls []Record) Record {
	promised := end.Call
	released := Never
	end.Return = Never
	for _, r := range calls {
		if r.Kind == Release {
			released = min(released, r.Call)
			end.Return = min(end.Return, r.Return)
		}
		if r.Outcome != OK {
			continue
		}
		end.Call = max(end.Call, r.Call) // the lock existed during the call
		if until := r.Call + Instant(r.Duration); until > promised {
			promised = until
			end.Duration = r.Duration // for the error message
		}
	}
	end.Call = max(end.Call, min(promised, released))
	return end
}
