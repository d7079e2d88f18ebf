// Package gooselock lets one process at a time apply goose v3 migrations. It works with every
// database, including those for which goose has no lock.
package gooselock

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/pressly/goose/v3/lock"

	"github.com/palisade-go/palisade/coordinator"
)

// A Locker is a [lock.Locker] for goose.WithLocker. It is safe for concurrent use, and providers
// can share it.
//
// If the lease is lost during a migration, another process can start to migrate. The provider's
// method then returns [coordinator.ErrLeaseLost], but only after the remaining migrations have
// run. Use [CancelOnLoss] to stop them.
type Locker struct {
	c    *coordinator.Coordinator
	key  string
	opts []coordinator.AcquireOption

	// inUse is full from Lock until Unlock, even if the lease is lost. Unlock does not identify
	// its caller, so it could otherwise release the lease of a later Lock.
	inUse chan struct{}
	lease atomic.Pointer[coordinator.Lease]
}

var _ lock.Locker = (*Locker)(nil)

// New returns a Locker for key. It does no I/O. Use one key for each database.
//
// The options apply to every Lock. For example, [coordinator.WithTTL] determines the longest
// outage that a migration survives. WithShared, WithSharedKeys, WithPermits and WithRequestID
// make Lock fail.
func New(c *coordinator.Coordinator, key string, opts ...coordinator.AcquireOption) *Locker {
	key = strings.Clone(key)
	return &Locker{c: c, key: key, opts: append(slices.Clone(opts), coordinator.WithSingleHolder()), inUse: make(chan struct{}, 1)}
}

// Lock blocks until it has locked the key or ctx is done. It fails like
// [coordinator.Coordinator.Acquire], and does not use the database. The lease is renewed until
// Unlock, even if ctx is done earlier.
func (l *Locker) Lock(ctx context.Context, _ *sql.DB) error {
	if ctx == nil || l.c == nil {
		return fmt.Errorf("gooselock: %w: context or coordinator is nil", coordinator.ErrInvalid)
	}
	select {
	case l.inUse <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("gooselock: waiting for key %q: %w", l.key, ctx.Err())
	}
	lease, err := l.c.Acquire(ctx, l.key, l.opts...)
	if err != nil {
		<-l.inUse
		return err
	}
	if cancel, ok := ctx.Value(cancelKey{}).(context.CancelCauseFunc); ok {
		context.AfterFunc(lease.Context(), func() {
			if err := lease.Err(); errors.Is(err, coordinator.ErrLeaseLost) {
				cancel(err)
			}
		})
	}
	l.lease.Store(lease)
	return nil
}

// Unlock releases the key, even if ctx is done. It returns [coordinator.ErrLeaseLost] if the lease
// ended early, and [coordinator.ErrInvalid] if the Locker is not locked.
//
// Unlock waits up to one TTL for the release to commit. An unconfirmed release is not an error:
// the migration was protected, and the release continues in the background.
func (l *Locker) Unlock(ctx context.Context, _ *sql.DB) error {
	lease := l.lease.Swap(nil)
	if lease == nil {
		return fmt.Errorf("gooselock: %w: key %q is not locked: call Lock first", coordinator.ErrInvalid, l.key)
	}
	defer func() { <-l.inUse }()
	if err := lease.Release(context.WithoutCancel(ctx)); errors.Is(err, coordinator.ErrLeaseLost) {
		return fmt.Errorf("gooselock: another process may have migrated concurrently: %w", err)
	}
	return nil
}

// Lease returns the current lease, so that a Go migration can fence its transaction. If the Locker
// is not locked, the result is nil.
func (l *Locker) Lease() *coordinator.Lease { return l.lease.Load() }

type cancelKey struct{}

// CancelOnLoss returns a copy of parent to pass to a provider's methods. It is canceled if a
// Locker loses the lease that it acquired for such a call, with the lease's error as the cause.
// goose then rolls back its current transaction and starts no further migration.
//
// Call the returned function to free the context's resources; it does not release the lease.
func CancelOnLoss(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	return context.WithValue(ctx, cancelKey{}, cancel), func() { cancel(nil) }
}
