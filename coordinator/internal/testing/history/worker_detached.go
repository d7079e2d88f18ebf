package history

import (
	"context"
	"errors"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
)

// sharedSecret lets every process compute the handles of the others.
const sharedSecret = "workload"

// lockDetached detaches a lease, and then uses its handle.
func (w *Worker) lockDetached(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(ctx, 4*w.TTL)
	defer cancel()
	r := request{revocable: true}
	lease, err := w.Client.Acquire(ctx, key, coordinator.WithMetadata(revocable))
	if err != nil {
		return w.checkError(ctx, r, err)
	}
	w.Access(lease, key)

	// With a short timeout, the release races with the command of the failed Detach.
	callCtx, cancelCall := context.WithTimeout(ctx, w.upTo(Pick(w.Rand, 10*time.Millisecond, w.TTL, w.TTL)))
	defer cancelCall()
	d := w.detachDuration()
	handle, err := lease.Detach(callCtx, d, coordinator.WithSecret(sharedSecret))
	w.Release(lease)
	if errors.Is(err, coordinator.ErrLeaseLost) {
		return err
	}
	if err != nil {
		return w.checkError(callCtx, request{try: true, revocable: true}, err)
	}
	// Aim at the moment at which the leader ends the lock.
	end := d + d/clock.DriftDivisor
	w.sleep(ctx, end-w.upTo(Pick(w.Rand, 20*time.Millisecond, end)))
	return errors.Join(w.useHandle(ctx, handle), w.useHandle(ctx, handle))
}

func (w *Worker) detachDuration() time.Duration { return 1 + w.upTo(w.MinTTL/4) }

// findDetached uses the handle of a lock that any process has detached.
func (w *Worker) findDetached(ctx context.Context, key string) error {
	info, err := w.Coordinator.Inspect(ctx, key)
	if err != nil {
		return w.checkError(ctx, request{try: true}, err)
	}
	if len(info.Delayed) == 0 {
		return nil
	}
	return w.useHandle(ctx, coordinator.NewHandle(key, info.Delayed[0].Token, sharedSecret))
}

// useHandle extends or releases a lock, which may have ended. It then tries to acquire the key, so
// that the history shows whether that is free.
func (w *Worker) useHandle(ctx context.Context, h coordinator.Handle) (err error) {
	w.WaitRunning()
	switch {
	case w.chance(15):
		// The history does not have this call, so any effect is a violation.
		_ = w.Coordinator.ReleaseDetached(ctx, coordinator.NewHandle(h.Key(), h.Token(), "wrong"))
	case w.chance(70):
		err = w.Client.ExtendDetached(ctx, h, w.detachDuration())
	default:
		err = w.Client.ReleaseDetached(ctx, h)
	}
	if err != nil && !errors.Is(err, coordinator.ErrNotFound) {
		return w.checkError(ctx, request{try: true}, err)
	}
	lease, err := w.Client.TryAcquire(ctx, h.Key())
	if err != nil {
		return w.checkError(ctx, request{try: true}, err)
	}
	w.Release(lease)
	return nil
}
