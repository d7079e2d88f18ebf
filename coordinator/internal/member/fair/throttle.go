package fair

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// Work is a kind of work. A name has a separate share for each, so that its reads do not delay its
// proposals.
type Work int

// The kinds of work.
const (
	Proposals Work = iota
	Reads          // starting a read, and waiting for what it needs
	Results        // evaluating a read, which for a watch can be much later
	// Handshakes do not make their name active. A process that is refused dials again for as long as
	// it runs, so an evicted name would otherwise limit all heavy ones.
	Handshakes
	// Excess is small requests beyond what a connection may send for free. They are limited even if
	// no other name is active, and they do not make their own name active.
	Excess

	kindsOfWork
)

const (
	// shareDivisor is the share of a name in each kind of work, as a divisor of the processors.
	shareDivisor = 8
	// burst is the time for which a name can save its share.
	burst = 100 * time.Millisecond
	// activeFor is how long a name is active after it has been charged. A name that pauses for longer
	// finds the heavy ones at full speed, and its next request is slow. But each such request costs them
	// this much time at their share: with a second, one acquire a second would limit them for good.
	activeFor = 100 * time.Millisecond

	// The longest that a name may have to wait for work that it has already caused. The first bound
	// applies while it is not limited, because that work has delayed nobody.
	maxUnlimitedDebt = 50 * time.Millisecond
	maxDebt          = time.Second
)

// A Throttle slows down the names that use much processor time, while a name that uses little is
// active. It is safe for concurrent use, and has no goroutine or timer of its own.
//
// Turns at a Semaphore are not enough. Suppose that name A always has thousands of requests ready.
// A request of B passes each semaphore at once, but the processors are never idle. At each of its
// dozens of steps from one goroutine to the next, on every member, it waits behind A's work in the
// schedulers of Go and of the kernel. Those know nothing of names. They are short only if A does
// less than the member could do.
//
// A fixed rate limit would waste the member if A were its only user. So these are the rules:
//
//  1. Each name has a token bucket for each kind of [Work], which holds processor time.
//  2. A name is light while all its buckets are more than half full.
//  3. A name whose bucket is empty waits for it, but only while another name is light and active.
//
// A name that is alone thus runs at full speed. So do several heavy ones, which only take turns.
type Throttle struct {
	processors int
	start      time.Time

	// recent holds the last two accounts that were charged while they were light. One of them
	// differs from any given account.
	recent [2]atomic.Pointer[Account]

	mu       sync.RWMutex
	accounts map[Name]*Account
	sweptAt  time.Duration
}

// An Account holds the buckets of one name. It is safe for concurrent use.
type Account struct {
	throttle    *Throttle
	users       int          // calls of Open without a Close; guarded by Throttle.mu
	activeUntil atomic.Int64 // see Throttle.now
	buckets     [kindsOfWork]bucket
	reconnects  atomic.Int32
}

// bucket is a token bucket in the form of the generic cell rate algorithm.
type bucket struct {
	// paidAt is when the name's share will have paid for all its work; see Throttle.now. The bucket is
	// empty until then, and full one burst later.
	paidAt  atomic.Int64
	waiters atomic.Int32
	first   chan struct{} // a lock, held by the waiter that is next
}

// NewThrottle returns a Throttle for a member that has the given number of processors.
func NewThrottle(processors int) *Throttle {
	return &Throttle{processors: processors, start: time.Now(), accounts: map[Name]*Account{}}
}

// now returns the present in the form in which accounts store times.
func (t *Throttle) now() time.Duration { return time.Since(t.start) }

// Open returns the account of name. The caller must close it.
func (t *Throttle) Open(name Name) *Account {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := t.accounts[name]
	if a == nil {
		t.sweepLocked()
		a = &Account{throttle: t}
		for i := range a.buckets {
			a.buckets[i].paidAt.Store(int64(-burst))
			a.buckets[i].first = make(chan struct{}, 1)
		}
		t.accounts[name] = a
	}
	a.users++
	return a
}

// Close reverses Open. The account remains until its buckets are full again, so a name gains nothing
// by reconnecting.
func (a *Account) Close() {
	a.throttle.mu.Lock()
	defer a.throttle.mu.Unlock()
	a.users--
}

// sweepLocked deletes the accounts that do not differ from new ones.
func (t *Throttle) sweepLocked() {
	now := t.now()
	if now-t.sweptAt < activeFor {
		return
	}
	t.sweptAt = now
	maps.DeleteFunc(t.accounts, func(_ Name, a *Account) bool {
		return a.users == 0 && !a.active(now) && a.saved(now) >= burst
	})
}

// Charge is like Account.Charge, for a name that need not have an open account.
func (t *Throttle) Charge(name Name, work Work, cost time.Duration) {
	t.mu.RLock()
	a := t.accounts[name]
	t.mu.RUnlock()
	if a == nil {
		a = t.Open(name)
		defer a.Close()
	}
	a.Charge(work, cost)
}

// Charge records work that takes cost of processor time. It does not block.
func (a *Account) Charge(work Work, cost time.Duration) { a.charge(a.throttle.now(), work, cost) }

func (a *Account) charge(now time.Duration, work Work, cost time.Duration) {
	t := a.throttle
	latest := now + maxUnlimitedDebt
	if a.limited(now, work) {
		latest = now + maxDebt
	}
	price := cost * shareDivisor / time.Duration(t.processors)
	paidAt := &a.buckets[work].paidAt
	for {
		old := paidAt.Load()
		next := min(max(time.Duration(old), now-burst)+price, latest)
		if paidAt.CompareAndSwap(old, int64(next)) {
			break
		}
	}
	if work == Handshakes || work == Excess {
		return
	}
	a.activeUntil.Store(int64(now + activeFor))
	if t.recent[0].Load() != a && a.light(now) {
		if previous := t.recent[0].Swap(a); previous != a {
			t.recent[1].Store(previous)
		}
	}
}

// TryCharge is like Wait, but charges nothing and returns false if it would have to wait.
func (a *Account) TryCharge(work Work, cost time.Duration) bool {
	now := a.throttle.now()
	if a.buckets[work].waiters.Load() > 0 || a.delay(now, work) > 0 {
		return false
	}
	a.charge(now, work, cost)
	return true
}

// Wait blocks until the name may start more work, and then charges cost. Calls are served in order.
// If ctx ends first, Wait charges nothing and returns the error of ctx.
func (a *Account) Wait(ctx context.Context, work Work, cost time.Duration) error {
	if a.TryCharge(work, cost) {
		return nil
	}
	b := &a.buckets[work]
	b.waiters.Add(1)
	defer b.waiters.Add(-1)
	select {
	case b.first <- struct{}{}:
		defer func() { <-b.first }()
	case <-ctx.Done():
		return ctx.Err()
	}
	// Read the debt only once. Calls of Charge could otherwise keep this call waiting forever. The limit
	// can end long before the debt is paid, so sleep in steps.
	now := a.throttle.now()
	end := now + a.delay(now, work)
	for now < end && a.limited(now, work) {
		if !wait.Sleep(ctx, min(end-now, activeFor)) {
			return ctx.Err()
		}
		now = a.throttle.now()
	}
	a.Charge(work, cost)
	return nil
}

// AddReconnect records that a connection of the name has ended soon after it began.
func (a *Account) AddReconnect() { a.reconnects.Add(1) }

// TakeReconnect reverses one call of AddReconnect. It returns false if there is none left.
func (a *Account) TakeReconnect() bool {
	if a.reconnects.Add(-1) >= 0 {
		return true
	}
	a.reconnects.Add(1)
	return false
}

// delay returns how long more work must wait.
func (a *Account) delay(now time.Duration, work Work) time.Duration {
	debt := time.Duration(a.buckets[work].paidAt.Load()) - now
	if debt <= 0 || !a.limited(now, work) {
		return 0
	}
	return debt
}

// limited reports whether the name must keep to its share.
func (a *Account) limited(now time.Duration, work Work) bool {
	if work == Excess {
		return true
	}
	for i := range a.throttle.recent {
		other := a.throttle.recent[i].Load()
		if other != nil && other != a && other.active(now) && other.light(now) {
			return true
		}
	}
	return false
}

func (a *Account) active(now time.Duration) bool { return now < time.Duration(a.activeUntil.Load()) }

func (a *Account) light(now time.Duration) bool { return a.saved(now) > burst/2 }

// saved returns the time for which the emptiest bucket has been filling.
func (a *Account) saved(now time.Duration) time.Duration {
	saved := burst
	for i := range a.buckets {
		saved = min(saved, now-time.Duration(a.buckets[i].paidAt.Load()))
	}
	return saved
}
