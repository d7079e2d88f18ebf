package clustersim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/token"
)

// scenario is a short sequence of calls on keys that nobody else uses, so that the results are
// known exactly. It runs in the background and meets any fault. If a call fails in a way that a
// fault can explain, the scenario just ends.
//
// Unlike a worker, a scenario sets no timeouts and outlasts its round if necessary. A call that
// waits forever therefore fails checkScenariosEnd.
type scenario struct {
	r    *run // only for the plan, ctx, reached and report
	name string
	rng  *rand.Rand

	subject, other *process // random, and possibly the same
	admin          *process
	memberAddress  string // of a random member
	key, laterKey  string // the group of laterKey is not lower than that of key
}

type scenarioKind struct {
	name string
	run  func(*scenario)
	// shutsDown makes the subject an extra client, which is closed when the scenario ends.
	shutsDown bool
}

var scenarioKinds = []scenarioKind{
	{name: "holder", run: func(s *scenario) { s.hold(func(*coordinator.Lease) {}) }},
	{name: "revoked holder", run: func(s *scenario) { s.hold(s.revoke) }},
	{name: "Shutdown", run: func(s *scenario) { s.hold(s.shutDown) }, shutsDown: true},
	{name: "idle key", run: (*scenario).tryIdleKey},
	{name: "nested deadlock", run: (*scenario).deadlockThroughSet},
	{name: "false claim", run: (*scenario).claimOtherLease},
	{name: "competing sets", run: (*scenario).competeForSet},
	{name: "withdrawn part", run: (*scenario).waitForEarlierKey},
	{name: "canceled calls", run: (*scenario).cancelCalls},
	{name: "list", run: (*scenario).listHeldKeys},
}

// scenariosPerRound limits the cost of the scenarios.
const scenariosPerRound = 4

// startScenarios starts a few scenarios of different kinds.
func (r *run) startScenarios() {
	for _, kind := range history.Shuffled(r.rng, scenarioKinds)[:scenariosPerRound] {
		s := r.newScenario(kind.name)
		if kind.shutsDown {
			s.subject = r.startExtraClient()
		}
		r.startScenario(s, func() {
			s.sleepUpTo(r.TTL)
			kind.run(s)
			if kind.shutsDown {
				r.closeExtraClient(s.subject)
			}
		})
	}
}

// newScenario returns a scenario with unused keys. It needs a running process.
func (r *run) newScenario(name string) *scenario {
	running := filter(r.nodes(), (*node).running)
	s := &scenario{
		r: r, name: name, rng: r.newRand(), admin: r.admin.process,
		subject: history.Pick(r.rng, running...).process,
		other:   history.Pick(r.rng, running...).process,
	}
	s.memberAddress = history.Pick(r.rng, r.members...).address
	s.key, s.laterKey = r.pickKeyPair(name)
	return s
}

// startScenario makes the calls of s in the background.
func (r *run) startScenario(s *scenario, calls func()) {
	r.scenarios.Store(s, nil)
	go func() {
		defer r.scenarios.Delete(s)
		calls()
	}()
}

// checkScenariosEnd checks that no scenario waits forever.
func (r *run) checkScenariosEnd() {
	r.eventually("finish the scenarios", func(context.Context) error {
		var running []error
		for s := range r.scenarios.Range {
			running = append(running, fmt.Errorf("%v is running", s))
		}
		return errors.Join(running...)
	})
}

// pickKeyPair returns two unused keys. The group of the second is usually higher than that of
// the first, and never lower.
func (r *run) pickKeyPair(name string) (key, laterKey string) {
	first := r.rng.IntN(r.Groups)
	second := first
	if r.Groups > 1 && r.rng.IntN(4) > 0 {
		second = (first + 1 + r.rng.IntN(r.Groups-1)) % r.Groups
	}
	suffix := fmt.Sprint(name, "/", r.rng.Uint32())
	return r.freeTags[min(first, second)] + suffix, r.freeTags[max(first, second)] + suffix + "/later"
}

// startExtraClient starts a client that has no workers, and no faults of its own. Several can
// run at once, all on the node r.extra. stopAll does not know them, so the caller must pass
// the result to closeExtraClient.
func (r *run) startExtraClient() *process {
	if r.extra == nil {
		r.extra = r.newNode(true)
	}
	r.start(r.extra)
	p := r.extra.process
	r.extra.process = nil
	return p
}

// closeExtraClient may be called on any goroutine.
func (r *run) closeExtraClient(p *process) {
	if err := p.Coordinator.Close(); err != nil {
		r.report(fmt.Sprintf("close %s: %v", p.Name, err))
	}
}

// newRand returns a generator for another goroutine.
func (r *run) newRand() *rand.Rand { return newRand(r.rng.Uint64(), 0) }

func (s *scenario) String() string {
	return fmt.Sprintf("scenario %q of %s and %s on %q", s.name, s.subject.Name, s.other.Name, s.key)
}

func (s *scenario) sleepUpTo(d time.Duration) { wait.Sleep(s.r.ctx, history.UpTo(s.rng, d)) }

func (s *scenario) reportf(format string, args ...any) {
	if s.r.ctx.Err() == nil { // otherwise the run has failed, and is stopping its processes
		s.r.report(s.String() + ": " + fmt.Sprintf(format, args...))
	}
}

// checked records that the scenario has reached its check.
func (s *scenario) checked() { s.r.reached.add("scenario: "+s.name, 1) }

var errHolderPanic = errors.New("the holder panics")

// hold checks that a key stays locked for as long as its holder was promised, and then passes
// to the next holder. The subject holds the key in Do, with a lock-delay and a minimum hold,
// and the admin waits for it. interrupt runs on another goroutine during the hold.
func (s *scenario) hold(interrupt func(*coordinator.Lease)) {
	lockDelay := 1 + history.UpTo(s.rng, s.r.TTL/2)
	minHold := 1 + history.UpTo(s.rng, history.Pick(s.rng, time.Millisecond, s.r.TTL))
	panics := s.rng.IntN(3) == 0
	interruptAfter := history.UpTo(s.rng, s.r.TTL/2)
	var (
		wg          sync.WaitGroup
		next        token.Token
		lost        bool
		lockedUntil time.Time
		nextAt      time.Time
	)
	holder := func(_ context.Context, lease *coordinator.Lease) error {
		holding, cancel := context.WithTimeout(s.r.ctx, history.UpTo(s.rng, 2*s.r.TTL))
		defer cancel()
		wg.Go(func() {
			if successor, err := s.admin.Coordinator.Acquire(s.r.ctx, s.key); err == nil {
				next, nextAt = successor.Token(), time.Now()
				_ = successor.ReleaseAsync()
			}
		})
		wg.Go(func() {
			if wait.Sleep(s.r.ctx, interruptAfter) {
				interrupt(lease)
			}
		})
		lockedUntil = s.subject.relyOn(holding, lease)
		lost = !lease.Held()
		if lost || panics {
			lockedUntil = lockedUntil.Add(inBubbleTime(lockDelay))
		}
		s.checkRevoker(lease.Err())
		if panics {
			panic(errHolderPanic)
		}
		return nil
	}

	requested := time.Now()
	func() {
		defer func() {
			if cause := recover(); cause != nil && cause != errHolderPanic {
				panic(cause)
			}
		}()
		err := s.subject.Coordinator.Do(s.r.ctx, s.key, holder, coordinator.WithLockDelay(lockDelay), coordinator.WithMinHold(minHold))
		if lost && !errors.Is(err, coordinator.ErrLeaseLost) {
			s.reportf("Do lost its lease but returned %v", err)
		}
	}()
	wg.Wait()
	if next == 0 {
		return
	}
	s.checked()
	if early := lockedUntil.Sub(nextAt); early > 0 {
		s.reportf("the next holder started %v early (lost: %t, panicked: %t, lock-delay: %v)", early, lost, panics, lockDelay)
	}
	// A recovery discards minimum holds, but its wait outlasts this one.
	if early := requested.Add(inBubbleTime(minHold)).Sub(nextAt); early > 0 {
		s.reportf("the next holder started %v before the end of the minimum hold", early)
	}
}

func (s *scenario) revoke(lease *coordinator.Lease) {
	_ = s.admin.Coordinator.Revoke(s.r.ctx, s.key, lease.Token(), s.name) // the lease may have ended
}

// checkRevoker checks that a revocation names the admin, if err reports one.
func (s *scenario) checkRevoker(err error) {
	var revoked *coordinator.RevokedError
	if !errors.As(err, &revoked) {
		return
	}
	by, _, _ := strings.Cut(revoked.By, "/") // the instance is the host name
	if by != (coordinator.Process{Client: s.admin.Address}).String() || revoked.Reason != s.name {
		s.reportf("%s revoked the lease, but the error is: %v", s.admin.Name, err)
	}
}

// shutDown calls Shutdown, which must wait for the holder even if its lease is revoked.
func (s *scenario) shutDown(lease *coordinator.Lease) {
	if rand.N(4) > 0 { // s.rng belongs to the holder's goroutine
		s.revoke(lease)
	}
	if err := s.subject.Coordinator.Shutdown(s.r.ctx); err != nil {
		s.reportf("Shutdown: %v", err)
	}
}

// tryIdleKey checks that TryAcquire does not find a key locked after its only holder has
// released it.
func (s *scenario) tryIdleKey() {
	lease, err := s.subject.Coordinator.Acquire(s.r.ctx, s.key)
	if err != nil || lease.Release(s.r.ctx) != nil {
		return
	}
	s.sleepUpTo(history.Pick(s.rng, s.r.LinkDelay, s.r.TTL))
	lease, err = s.other.Coordinator.TryAcquire(s.r.ctx, s.key)
	if err == nil {
		s.checked()
		_ = lease.ReleaseAsync()
	}
	if errors.Is(err, coordinator.ErrLocked) {
		s.reportf("TryAcquire of an idle key: %v", err)
	}
}

// deadlockThroughSet makes a cycle that only deadlock detection can end. The subject holds
// laterKey. The other process has key, and waits for laterKey in the same AcquireAll. The
// subject then asks for key.
func (s *scenario) deadlockThroughSet() {
	outer, err := s.subject.Coordinator.Acquire(s.r.ctx, s.laterKey)
	if err != nil {
		return
	}
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		s.lockBoth(s.other)
	}()
	select {
	case <-outer.Contended():
	case <-outer.Done():
	case <-returned:
	}
	ctx, cancel := outer.Bind(s.r.ctx)
	defer cancel()
	inner, err := s.subject.Coordinator.Acquire(ctx, s.key)
	if errors.Is(err, coordinator.ErrWouldDeadlock) {
		s.checked()
	}
	if err == nil {
		_ = inner.ReleaseAsync()
	}
	_ = outer.ReleaseAsync()
	<-returned
}

// competeForSet frees two keys at once while three processes wait for both. Processes that
// each kept the key that they got first would wait forever.
func (s *scenario) competeForSet() {
	blocker, err := s.admin.Coordinator.AcquireAll(s.r.ctx, []string{s.key, s.laterKey})
	if err != nil {
		return
	}
	var wg sync.WaitGroup
	for _, p := range []*process{s.subject, s.other, s.admin} {
		wg.Go(func() { s.lockBoth(p) })
	}
	s.sleepUpTo(s.r.ElectionTimeout)
	_ = blocker.ReleaseAsync()
	wg.Wait()
	s.checked()
}

// waitForEarlierKey checks that an AcquireAll that waits for key withdraws laterKey, which it has
// requested at the same time. The admin holds key until the other process has had laterKey, so
// all three would otherwise wait forever.
func (s *scenario) waitForEarlierKey() {
	if protocol.GroupOf(s.key, s.r.Groups) == protocol.GroupOf(s.laterKey, s.r.Groups) {
		return // the request reserves both keys
	}
	blocker, err := s.admin.Coordinator.Acquire(s.r.ctx, s.key)
	if err != nil {
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() { s.lockBoth(s.subject) })
	s.sleepUpTo(s.r.ElectionTimeout)
	if lease, err := s.other.Coordinator.Acquire(s.r.ctx, s.laterKey); err == nil {
		s.checked()
		_ = lease.ReleaseAsync()
	}
	_ = blocker.ReleaseAsync()
	wg.Wait()
}

// lockBoth acquires and releases both keys. It holds nothing else, so it cannot deadlock (G8).
func (s *scenario) lockBoth(p *process) {
	keys := []string{s.key, s.laterKey}
	rand.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	set, err := p.Coordinator.AcquireAll(s.r.ctx, keys)
	if errors.Is(err, coordinator.ErrWouldDeadlock) {
		s.reportf("AcquireAll on %s: %v", p.Name, err)
	}
	if err == nil {
		_ = set.ReleaseAsync()
	}
}

// cancelCalls checks that calls return as soon as their context is canceled. Computation takes
// no virtual time, so there is no tolerance.
func (s *scenario) cancelCalls() {
	c := s.subject.Coordinator
	lease, err := c.Acquire(s.r.ctx, s.key)
	if err != nil {
		return
	}
	check := func(name string, call func(context.Context)) {
		ctx, cancel := context.WithCancel(s.r.ctx)
		defer cancel()
		limit := history.UpTo(s.rng, s.r.WriteDelay/2) // less than a commit
		defer time.AfterFunc(limit, cancel).Stop()
		start := time.Now()
		call(ctx)
		if late := time.Since(start) - limit; late > 0 {
			s.reportf("%s returned %v after its context was canceled", name, late)
		}
	}
	s.sleepUpTo(s.r.TTL)
	check("Inspect", func(ctx context.Context) { _, _ = c.Inspect(ctx, s.key) })
	check("List", func(ctx context.Context) {
		for range c.List(ctx, s.key) {
		}
	})
	check("LookupRequest", func(ctx context.Context) { _, _ = c.LookupRequest(ctx, s.key, "unused") })
	check("EnsureRemaining", func(ctx context.Context) { _ = lease.EnsureRemaining(ctx, s.r.TTL*89/100) })
	check("Acquire", func(ctx context.Context) {
		if second, err := c.Acquire(ctx, s.key); err == nil {
			_ = second.ReleaseAsync()
		}
	})
	check("Release", func(ctx context.Context) {
		if s.rng.IntN(2) == 0 {
			bound, cancel := lease.Bind(ctx)
			defer cancel()
			ctx = bound
		}
		_ = lease.Release(ctx)
	})
	s.checked()
}
