package partition

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// earlyFailureWindow is how soon after a load a routed call must begin for its failure to count as
// a repetition of the one that caused the load.
const earlyFailureWindow = 5 * time.Second

var errCallFailed = errors.New("partition: a routed call has failed")

// A term is one run of work, under one lease. It holds what a [Router] needs of that run.
type term struct {
	partition   int
	ctx         context.Context // as passed to work
	cancel      context.CancelCauseFunc
	failing     *failingKeys // of the claim
	markWorking func()       // ends the time during which the metrics count the partition as idle

	served    atomic.Bool // Serve has been called with the lease
	loaded    time.Time   // when that was; set before any routed call starts
	succeeded atomic.Bool // a routed call has returned nil
	failure   atomic.Pointer[callFailure]
	handlers  runningCalls // of a Service
}

// A callFailure is the first failure of a routed call since a load.
type callFailure struct {
	key     string
	err     error
	isEarly bool // the call began within earlyFailureWindow
}

// succeed records that a routed call has returned nil.
func (t *term) succeed() {
	if !t.succeeded.Load() {
		t.succeeded.Store(true)
		t.markWorking()
	}
}

// fail records the failure of a routed call for key, and cancels work.
//
// The cause is not err. Serve returns err, and work passes it on. errors.Is would then compare err
// with itself, which panics if it contains a map.
func (t *term) fail(key string, began time.Time, err error) {
	key = strings.Clone(key)
	isEarly := began.Sub(t.loaded) < earlyFailureWindow
	t.failure.CompareAndSwap(nil, &callFailure{key: key, err: err, isEarly: isEarly})
	t.cancel(errCallFailed)
	if isEarly { // the retry of a single failure should not wait
		t.failing.add(key)
	}
}

// err returns the first error that was passed to fail, or nil.
func (t *term) err() error {
	if failure := t.failure.Load(); failure != nil {
		return failure.err
	}
	return nil
}

const (
	// stopTimeout is how long work may take to return after a cancellation, before a warning is
	// logged.
	stopTimeout = 5 * time.Second
	// stuckInterval is how often that warning is repeated.
	stuckInterval = 30 * time.Second
)

var errReturnedEarly = errors.New("work returned nil before its context was canceled")

// runTerm runs work once, and reports any failure. It releases the lease only if work panics. The
// metrics count the partition as idle until the term has lasted for trial, or a routed call has
// succeeded.
func (r *runner) runTerm(c *claim, lease *coordinator.Lease, trial time.Duration) *term {
	counters := r.process.Partitions()
	counters.Owned.Add(1)
	context.AfterFunc(lease.Context(), func() { counters.Owned.Add(-1) })

	parent, cancel := context.WithCancelCause(c.ctx)
	defer cancel(nil)
	ctx, unbind := lease.Bind(parent)
	defer unbind()

	markWorking := sync.OnceFunc(func() {
		r.gauges.Working.Add(1)
		context.AfterFunc(ctx, func() { r.gauges.Working.Add(-1) })
	})
	passed := time.AfterFunc(trial, markWorking)
	defer passed.Stop()

	t := &term{partition: c.partition, ctx: ctx, cancel: cancel, failing: &c.failing, markWorking: markWorking}
	r.running.add(lease, t)
	defer r.running.remove(lease)

	working, finish := context.WithCancel(context.Background())
	defer finish()
	stopWatching := context.AfterFunc(ctx, func() { r.watchStop(working, c, t, lease) })
	defer stopWatching()

	returned := false
	defer func() {
		if !returned {
			lease.MarkInterrupted()
			_ = lease.Release(c.ctx)
		}
	}()
	err := r.work(ctx, c.partition, lease)
	returned = true
	r.report(c, t, lease, err)
	return t
}

// watchStop warns about a canceled term whose work does not return, until working is done. It does
// not release the lease, because the work may still rely on it.
func (r *runner) watchStop(working context.Context, c *claim, t *term, lease *coordinator.Lease) {
	canceled := time.Now()
	for delay := stopTimeout; wait.Sleep(working, delay); delay = stuckInterval {
		r.warnings.Log("the work on a partition has not returned, although its context is canceled",
			"key", lease.Key(), "partition", c.partition, "token", lease.Token(), "held", lease.Held(), "waited", time.Since(canceled))
		r.explainStuck(t)
		c.stop(nil) // if the lease is lost, the partition must not wait for this term
	}
}

// report logs and counts the failure of a term whose work has returned err, if it has failed.
func (r *runner) report(c *claim, t *term, lease *coordinator.Lease, err error) {
	if t.ctx.Err() != nil && (r.process.IsCancellation(t.ctx, err) || guard.Interrupted(t.ctx, err)) {
		err = nil
	}
	message := "the work on a partition has failed"
	if routed := t.err(); routed != nil {
		message = "a routed call has failed, so its partition loads again; if a call has changed nothing, return partition.Unchanged(err)"
		err = cmp.Or(err, routed)
	}
	if !c.ended() {
		err = cmp.Or(err, lease.Err(), errReturnedEarly)
	}
	if err == nil {
		return
	}
	r.process.Partitions().Failures.Add(1)
	if errors.Is(err, token.ErrStale) && lease.Held() {
		r.process.Elections().StaleTerms.Add(1)
	}
	r.errors.Log(message, "key", lease.Key(), "partition", c.partition, "token", lease.Token(), "cause", err)
}

// maxRepeatedFailure is how soon after its start a term must fail for the metrics to expect that
// the next will fail too. It exceeds the time after which Linux gives up connecting.
const maxRepeatedFailure = 3 * time.Minute

// slowLoad is the time of a load above which a key that keeps failing makes its partition idle.
// That key is held back for holdTime, so the others are then served for less than a tenth of the
// time.
const slowLoad = 10 * holdTime

// A trial is how long a partition's next term must last for the metrics to count it as working.
// The zero value counts it at once.
//
// Work that always fails after a timeout of 30 seconds is running nearly all the time. So if the
// next term is expected to fail too, it counts only once it has clearly outlasted the recent ones.
type trial struct {
	length    time.Duration
	failedKey string // of the last routed call that has ended a term
}

// update records a term that has ended.
func (t *trial) update(ended *term, lasted time.Duration) {
	expectsFailure := lasted <= maxRepeatedFailure
	if failure := ended.failure.Load(); failure != nil {
		// One bad call does not make its partition idle, even if its caller repeats it. Calls that
		// fail soon after a load do so if they leave the other keys hardly any time. That is so if
		// one key after another fails and no call succeeds, or if each load is slow.
		everyKeyFails := failure.key != t.failedKey && !ended.succeeded.Load()
		loadTime := lasted - time.Since(ended.loaded)
		expectsFailure = failure.isEarly && (everyKeyFails || loadTime > slowLoad)
		t.failedKey = failure.key
	}
	if expectsFailure {
		t.length = max(t.length, lasted+maxRestartDelay)
	} else {
		t.length = 0
	}
}

// A registry is how a Set's calls of Run and its terms are known to its routers. The zero value is
// ready to use.
type registry struct {
	runs atomic.Int64 // the number of calls of Run

	mu    sync.Mutex
	terms map[leaseID]*term
}

type leaseID struct {
	key   string
	token token.Token
}

func (r *registry) add(lease *coordinator.Lease, t *term) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.terms == nil {
		r.terms = map[leaseID]*term{}
	}
	r.terms[leaseID{lease.Key(), lease.Token()}] = t
}

func (r *registry) remove(lease *coordinator.Lease) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.terms, leaseID{lease.Key(), lease.Token()})
}

// each calls visit for every running term. visit must not block, nor use the registry.
func (r *registry) each(visit func(*term)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range r.terms {
		visit(t)
	}
}

// find returns the running term that has the given lease, or nil.
func (r *registry) find(key string, tok token.Token) *term {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.terms[leaseID{key, tok}]
}
