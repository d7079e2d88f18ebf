// Package wait provides small primitives with which goroutines wait for each other.
package wait

import (
	"context"
	"sync"
	"time"
)

// Signal wakes all goroutines that wait for a change. The zero value is ready to use.
type Signal struct {
	mu sync.Mutex
	ch chan struct{}
}

// Next returns a channel that the next Broadcast closes. Call it before reading the
// state, so that no change is missed.
func (s *Signal) Next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

// Broadcast wakes all waiters. It does not block.
func (s *Signal) Broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch != nil {
		close(s.ch)
		s.ch = nil
	}
}

// Keyed wakes the goroutines that wait for changes to a key. The zero value is ready to use.
type Keyed struct {
	mu   sync.Mutex
	keys map[string]*subscribers
}

type subscribers struct {
	Signal
	count int
}

// Subscribe returns a Signal that is broadcast for key until cancel is called.
func (k *Keyed) Subscribe(key string) (changed *Signal, cancel func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.keys == nil {
		k.keys = map[string]*subscribers{}
	}
	s := k.keys[key]
	if s == nil {
		s = new(subscribers)
		k.keys[key] = s
	}
	s.count++
	return &s.Signal, func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		s.count--
		if s.count == 0 {
			delete(k.keys, key)
		}
	}
}

// Broadcast wakes the subscribers of key. It does not block.
func (k *Keyed) Broadcast(key string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if s := k.keys[key]; s != nil {
		s.Broadcast()
	}
}

// BroadcastAll wakes all subscribers. It does not block.
func (k *Keyed) BroadcastAll() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, s := range k.keys {
		s.Broadcast()
	}
}

// Notify sends on ch, which has a buffer of one, unless a value is already pending.
func Notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Sleep waits for d and reports whether ctx is still active.
func Sleep(ctx context.Context, d time.Duration) bool { return For(ctx, nil, d) }

// For is like Sleep but returns early if it can receive from ch.
func For(ctx context.Context, ch <-chan struct{}, d time.Duration) bool {
	select {
	case <-ch:
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// IsClosed reports whether ch is closed. Nothing may be sent on ch. It does not block.
func IsClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}
