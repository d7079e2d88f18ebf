package guard

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"
)

// ErrTooManyWaiters is returned by Lock when a key already has MaxWaiters waiters.
var ErrTooManyWaiters = errors.New("too many waiters")

// ErrStopped is returned by LockUnless when its channel is closed.
var ErrStopped = errors.New("stopped")

// ErrWaitedTooLong is returned by LockUnless when its limit has passed.
var ErrWaitedTooLong = errors.New("waited too long")

// KeyMutex holds one context-aware mutex per key. Idle keys use no memory. The zero value is ready
// to use.
type KeyMutex struct {
	// MaxWaiters limits the callers waiting for one key, excluding the holder.
	// Zero means no limit. It must not change after first use.
	MaxWaiters int

	mu      sync.Mutex
	entries map[string]*entry
}

type entry struct {
	sem  chan struct{} // holds one element while the key is locked
	refs int           // holder plus waiters; guarded by KeyMutex.mu
}

// Lock blocks until it has locked key and returns an unlock function, which must
// be called exactly once. If ctx is done, Lock returns ctx.Err(), even if the key
// is free.
func (m *KeyMutex) Lock(ctx context.Context, key string) (unlock func(), err error) {
	return m.LockUnless(ctx, key, nil, 0)
}

// LockUnless is like Lock, but also stops waiting when stop is closed, or after limit if that is
// positive. Neither keeps it from locking a key that is free.
func (m *KeyMutex) LockUnless(ctx context.Context, key string, stop <-chan struct{}, limit time.Duration) (unlock func(), err error) {
	e, err := m.ref(key)
	if err != nil {
		return nil, err
	}
	if err := e.lock(ctx, stop, limit); err != nil {
		m.unref(key, e)
		return nil, err
	}
	unlock = func() {
		<-e.sem
		m.unref(key, e)
	}
	// The key may have been locked although ctx is done.
	if err := ctx.Err(); err != nil {
		unlock()
		return nil, err
	}
	return unlock, nil
}

// lock implements the wait of LockUnless. It needs no timer if the key is free.
func (e *entry) lock(ctx context.Context, stop <-chan struct{}, limit time.Duration) error {
	select {
	case e.sem <- struct{}{}:
		return nil
	default:
	}
	var tooLate <-chan time.Time
	if limit > 0 {
		tooLate = time.After(limit)
	}
	select {
	case e.sem <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-stop:
		return ErrStopped
	case <-tooLate:
		return ErrWaitedTooLong
	}
}

// Callers returns the number of callers that hold or wait for key.
func (m *KeyMutex) Callers(key string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e := m.entries[key]; e != nil {
		return e.refs
	}
	return 0
}

func (m *KeyMutex) ref(key string) (*entry, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.entries == nil {
		m.entries = make(map[string]*entry)
	}
	e := m.entries[key]
	if e == nil {
		e = &entry{sem: make(chan struct{}, 1)}
		m.entries[strings.Clone(key)] = e // the entry outlives this caller if another one waits
	}
	if m.MaxWaiters > 0 && e.refs > m.MaxWaiters {
		return nil, ErrTooManyWaiters
	}
	e.refs++
	return e, nil
}

func (m *KeyMutex) unref(key string, e *entry) {
	m.mu.Lock()
	defer m.mu.Unlock()
	e.refs--
	if e.refs == 0 {
		delete(m.entries, key)
	}
}
