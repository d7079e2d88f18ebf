package token

import (
	"cmp"
	"fmt"
	"sync"
	"sync/atomic"
)

// Guard protects in-process resources by rejecting stale tokens. It is safe for
// concurrent use. The zero value is ready to use and must not be copied after
// first use.
//
// Each resource must always be protected by the same lock key, because tokens of
// different keys are not comparable.
//
// A Guard keeps one small entry per resource for its whole lifetime. Entries
// cannot be removed, since that would let a stale holder write again.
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

// NewGuard returns an empty Guard.
func NewGuard() *Guard { return new(Guard) }

// Accept raises the fence of resource to t. It blocks while a read or write of
// the resource is running.
//
// It returns a [*StaleError] if t is below the fence, and [ErrInvalid] if t is
// invalid or resource is empty. On error the fence is unchanged.
//
// Accept does not protect a write made after it returns, because a newer holder
// may write in between. Use [Guard.Do] for writes.
func (g *Guard) Accept(resource string, t Token) error {
	return g.run(resource, t, atLeast, func() error { return nil })
}

// AcceptStrict is like [Guard.Accept] but also rejects a token equal to the
// fence.
func (g *Guard) AcceptStrict(resource string, t Token) error {
	return g.run(resource, t, greater, func() error { return nil })
}

// Do atomically raises the fence of resource to t and calls write, returning its
// error. If [Guard.Accept] would reject the arguments, Do returns that error
// without calling write. It returns [ErrInvalid] if write is nil.
//
// Calls for the same resource are serialized, so write deadlocks if it calls any
// method other than Highest for that resource.
//
// The fence stays raised if write fails or panics. Otherwise a stale holder could
// overwrite the part that was applied. The caller may retry with the same token.
func (g *Guard) Do(resource string, t Token, write func() error) error {
	return g.run(resource, t, atLeast, write)
}

// DoStrict is like [Guard.Do] but also rejects a token equal to the fence, which
// allows one write per lease. A failed write uses up its token.
func (g *Guard) DoStrict(resource string, t Token, write func() error) error {
	return g.run(resource, t, greater, write)
}

// Read atomically checks t against the fence of resource and calls read,
// returning its error. It is for holders of a shared lease and does not raise the
// fence, so a stale writer can still write between two calls. It rejects the same
// arguments as [Guard.Do].
//
// Reads of a resource run concurrently with each other, but wait for and block
// writes. The read function must not modify the resource, and may deadlock if it
// calls any method other than Highest for it.
func (g *Guard) Read(resource string, t Token, read func() error) error {
	if err := checkArgs(resource, t, read); err != nil {
		return err
	}
	f := g.fence(resource)
	f.mu.RLock()
	defer f.mu.RUnlock()
	if err := (Write{Resource: resource, Token: t}).CheckFence(Token(f.highest.Load())); err != nil {
		return err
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
	// Unlike Reset.Validate, a Guard allows any name that is not empty.
	if err := cmp.Or(checkToken(r.Resource, r.To), r.checkOrder()); err != nil {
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

// A rule reports whether a token passes the fence.
type rule func(given, highest Token) bool

func atLeast(given, highest Token) bool { return given >= highest }
func greater(given, highest Token) bool { return given > highest }

func checkToken(resource string, t Token) error {
	if resource == "" {
		return fmt.Errorf("%w: empty resource name", ErrInvalid)
	}
	if err := t.check(); err != nil {
		return fmt.Errorf("%w (for resource %s)", err, clip(resource))
	}
	return nil
}

func checkArgs(resource string, t Token, fn func() error) error {
	if err := checkToken(resource, t); err != nil {
		return err
	}
	if fn == nil {
		return fmt.Errorf("%w: nil function for resource %s", ErrInvalid, clip(resource))
	}
	return nil
}

func (g *Guard) run(resource string, t Token, allowed rule, write func() error) error {
	if err := checkArgs(resource, t, write); err != nil {
		return err
	}
	f := g.fence(resource)
	f.mu.Lock()
	defer f.mu.Unlock()
	highest := Token(f.highest.Load())
	if !allowed(t, highest) {
		return &StaleError{Resource: resource, Given: t, Highest: highest}
	}
	f.highest.Store(uint64(t))
	return write()
}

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
		g.fences[resource] = f
	}
	return f
}
