package token

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
)

// Guard protects in-process resources by rejecting stale tokens. It is safe for
// concurrent use. The zero value is ready to use and must not be copied after
// first use.
//
// Its methods take a [Lease], whose keys name the resources. If you have only a token, pass a
// [Write]. A Guard does not deduplicate writes, so it refuses an idempotency key.
//
// A Guard does not prune. It keeps one small entry for each resource that it has seen, so its
// memory grows with the number of distinct keys. If that has no bound, store the fence in each
// entity instead, and check it with [Write.CheckFence].
type Guard struct {
	mu     sync.Mutex
	fences map[string]*fence // entries are added, never removed
}

// fence is the state of one resource.
type fence struct {
	// mu makes the check and the read or write atomic.
	mu sync.RWMutex
	// highest is written under mu but read without it, so that Highest does not wait
	// for a write. Only ResetFence lowers it.
	highest atomic.Uint64
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// g can be printed while it is in use.
func (g *Guard) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "token.Guard") }

// Accept raises the fence of each exclusive key of lease to the key's token. It blocks while a read
// or write of one of those resources is running.
//
// It returns a [*StaleError] if a token is below its fence. It returns [ErrInvalid] if lease is
// invalid, is of a semaphore, or has a shared key or an idempotency key. On error no fence is
// changed.
//
// Accept does not protect a write made after it returns, because a newer holder
// may write in between. Use [Guard.Do] for writes.
func (g *Guard) Accept(lease Lease) error {
	return g.Do(lease, func() error { return nil })
}

// Do atomically raises the fences of lease and calls write, returning its error. If [Guard.Accept]
// would reject the lease, Do returns that error without calling write. It returns [ErrInvalid] if
// write is nil.
//
// Calls for the same resource are serialized, so write deadlocks if it calls any method other than
// Highest for that resource. To write several resources, pass a lease set instead of nesting calls.
//
// The fences stay raised if write fails or panics. Otherwise a stale holder could overwrite the
// part that was applied. The caller may retry with the same lease.
func (g *Guard) Do(lease Lease, write func() error) error {
	writes, err := WritesOf(lease)
	if err != nil {
		return err
	}
	if write == nil {
		return errNilFunction
	}
	// The writes are sorted, so all calls lock their resources in the same order.
	for _, w := range writes {
		if w.IdempotencyKey != "" {
			return fmt.Errorf("%w: a token.Guard does not deduplicate writes: pass the lease without an idempotency key", ErrInvalid)
		}
		f := g.fence(w.Resource)
		f.mu.Lock()
		defer f.mu.Unlock()
		if err := w.CheckFence(Token(f.highest.Load())); err != nil {
			return err
		}
	}
	for _, w := range writes {
		g.fence(w.Resource).highest.Store(uint64(w.Token))
	}
	return write()
}

// Read atomically checks the token of each key of lease against its fence and calls read, returning
// its error. It is for holders of a shared lease and does not raise a fence, so a stale writer can
// still write between two calls. It fails like [Guard.Do], but accepts a lease of any mode.
//
// Reads of a resource run concurrently with each other, but wait for and block
// writes. The read function must not modify the resource, and may deadlock if it
// calls any method other than Highest for it.
func (g *Guard) Read(lease Lease, read func() error) error {
	reads, err := ReadsOf(lease)
	if err != nil {
		return err
	}
	if read == nil {
		return errNilFunction
	}
	for _, r := range reads {
		f := g.fence(r.Resource)
		f.mu.RLock()
		defer f.mu.RUnlock()
		if err := r.CheckFence(Token(f.highest.Load())); err != nil {
			return err
		}
	}
	return read()
}

// Highest returns the highest token accepted for resource, or zero if there is
// none. It does not wait for a running write.
func (g *Guard) Highest(resource string) Token {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.fences[resource]; f != nil {
		return Token(f.highest.Load())
	}
	return 0
}

// ResetFence lowers the fence of r.Resource from r.From to r.To. See [Reset] for when and how
// to do that safely. It blocks while a read or write of the resource is running.
//
// It returns [ErrFenceChanged] if the fence is another one, and [ErrInvalid] if r is invalid.
func (g *Guard) ResetFence(r Reset) error {
	if err := r.Validate(); err != nil {
		return err
	}
	f := g.fence(r.Resource)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := r.CheckFence(Token(f.highest.Load())); err != nil {
		return err
	}
	f.highest.Store(uint64(r.To))
	return nil
}

var errNilFunction = fmt.Errorf("%w: nil function", ErrInvalid)

// fence returns the entry for resource, creating it on first use.
func (g *Guard) fence(resource string) *fence {
	g.mu.Lock()
	defer g.mu.Unlock()
	f := g.fences[resource]
	if f == nil {
		if g.fences == nil {
			g.fences = make(map[string]*fence)
		}
		f = new(fence)
		g.fences[strings.Clone(resource)] = f
	}
	return f
}
