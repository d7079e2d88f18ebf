//go:build unix

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest/history"
	"github.com/palisade-go/palisade/token"
)

// workerPool runs the workers of one node, inside the child process.
type workerPool struct {
	node         *Node
	name         string // unique to the process; starts with its role
	workers      []*worker
	journal      *journal
	resume       chan struct{} // closed by ResumeWorkers
	shuttingDown atomic.Bool

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// journal records the calls of one process during one round.
type journal struct {
	*history.Recorder
	file  *os.File
	round int
	keys  []string // one in each group
	// A multi-key request stays within one key set, so that a long hold does not
	// block all workers.
	keySets    [][]string
	semaphores []string
	nested     []string // two keys that workers lock in either order

	stopWatches context.CancelFunc
}

func (j *journal) close() error {
	j.stopWatches()
	return errors.Join(j.Err(), j.file.Close())
}

// openJournal starts the journal of a round. All nodes derive the same keys.
func (p *workerPool) openJournal(round int) error {
	path := filepath.Join(p.node.config.JournalDir, fmt.Sprintf("journal-%d-%s.jsonl", round, p.name))
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	j := &journal{Recorder: history.NewJournal(file, p.name+" "), file: file, round: round}
	j.keys = p.node.keyPerGroup(fmt.Sprint(round))
	for set := range slices.Chunk(j.keys, 2) {
		if len(j.keySets) < 2 {
			set = append(set, set[0]+"b") // same hash tag, so same group
		}
		j.keySets = append(j.keySets, set)
	}
	first, second := j.keys[round%len(j.keys)], j.keys[(round+1)%len(j.keys)]
	j.semaphores, j.nested = []string{first + "sem", second + "sem"}, []string{first + "nested1", second + "nested2"}
	var ctx context.Context
	ctx, j.stopWatches = context.WithCancel(p.ctx)
	if p.node.config.AllFeatures {
		p.wg.Go(func() { p.watch(ctx, first) })
		p.wg.Go(func() { p.watch(ctx, j.semaphores[1]) })
	}
	p.journal = j
	return nil
}

// run interrupts the workers, runs task on each of them and waits until each has
// called reply. A task may continue after replying.
func (p *workerPool) run(workers []*worker, task func(w *worker, reply func(error))) (err error) {
	replies := make(chan error, len(workers))
	for _, w := range workers {
		w.tasks <- func() { task(w, func(err error) { replies <- err }) }
		w.interrupt()
	}
	for range workers {
		err = errors.Join(err, <-replies)
	}
	return err
}

// newPause returns a function that blocks until the next ResumeWorkers.
func (p *workerPool) newPause() func() {
	resume := make(chan struct{})
	p.resume = resume
	return func() {
		select {
		case <-resume:
		case <-p.ctx.Done():
		}
	}
}

func (p *workerPool) stop() error {
	p.cancel()
	p.wg.Wait()
	return p.journal.close()
}

// Workload is the argument of Node.StartWorkers.
type Workload struct {
	Round int
	Seed  uint64
}

// StartWorkers runs workers until Drain or Shutdown.
func (n *Node) StartWorkers(load Workload, _ *Empty) error {
	role := "member"
	if n.config.Client {
		role = "client"
	}
	p := &workerPool{node: n, name: fmt.Sprintf("%s%d.%d", role, n.config.ID, os.Getpid())}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	if err := p.openJournal(load.Round); err != nil {
		return err
	}
	for i := range n.config.Workers {
		w := &worker{
			pool: p, index: i, ttl: n.config.TTL, minTTL: 4 * n.config.ElectionTimeout,
			rng: rand.New(rand.NewPCG(load.Seed, uint64(i))), tasks: make(chan func(), 1),
			journal: p.journal, client: p.journal.Client(n.coord), cancelStep: func() {},
		}
		p.workers = append(p.workers, w)
		p.wg.Go(w.loop)
	}
	n.pool = p
	return nil
}

// SwitchRound returns once no worker uses the previous round's keys or journal.
func (n *Node) SwitchRound(round int, _ *Empty) error {
	p, previous := n.pool, n.pool.journal
	if err := p.openJournal(round); err != nil {
		return err
	}
	err := p.run(p.workers, func(w *worker, reply func(error)) {
		w.journal, w.client = p.journal, p.journal.Client(n.coord)
		reply(nil)
	})
	return errors.Join(err, previous.close())
}

// AcquireInEveryGroup makes each worker acquire and release a key in every
// group. Workers then wait for ResumeWorkers, so as not to delay slower ones.
func (n *Node) AcquireInEveryGroup(Empty, *Empty) error {
	defer n.pool.journal.stopWatches() // a watched group does not quiesce
	pause := n.pool.newPause()
	return n.pool.run(n.pool.workers, func(w *worker, reply func(error)) {
		for _, key := range shuffled(w.rng, w.journal.keys) {
			lease, err := w.acquireWithRetry(key)
			if err != nil {
				reply(err)
				return
			}
			w.access(lease, key)
			w.release(lease)
		}
		reply(nil)
		pause()
	})
}

// HeldKey is a key that a worker holds, with its fencing token.
type HeldKey struct {
	Key   string
	Token token.Token
}

// HoldKeys makes count workers each acquire a different key and write to it.
// After ResumeWorkers they write again without checking their leases.
func (n *Node) HoldKeys(count int, held *[]HeldKey) error {
	pause := n.pool.newPause()
	*held = make([]HeldKey, count)
	return n.pool.run(n.pool.workers[:count], func(w *worker, reply func(error)) {
		key := w.journal.keys[(w.journal.round+w.index)%len(w.journal.keys)]
		lease, err := w.acquireWithRetry(key)
		if err != nil {
			reply(err)
			return
		}
		w.access(lease, key)
		(*held)[w.index] = HeldKey{key, lease.Token(key)}
		reply(nil)
		pause()
		w.access(lease, key)
		w.release(lease)
	})
}

// ResumeWorkers ends the pause that follows AcquireInEveryGroup and HoldKeys.
func (n *Node) ResumeWorkers(Empty, *Empty) error {
	close(n.pool.resume)
	return nil
}

// worker is a goroutine that takes random steps unless the pool gives it a task.
type worker struct {
	pool        *workerPool
	index       int
	ttl, minTTL time.Duration
	rng         *rand.Rand
	tasks       chan func()
	journal     *journal
	client      *history.Client
	writes      int

	mu         sync.Mutex
	cancelStep context.CancelFunc
}

func (w *worker) loop() {
	for w.pool.ctx.Err() == nil {
		// Publish cancel before polling, so that no interrupt is missed.
		ctx, cancel := context.WithCancel(w.pool.ctx)
		w.mu.Lock()
		w.cancelStep = cancel
		w.mu.Unlock()
		select {
		case task := <-w.tasks:
			task()
		default:
			if err := w.step(ctx); errors.Is(err, coordinator.ErrClosed) {
				<-ctx.Done()
			}
		}
		cancel()
	}
}

func (w *worker) interrupt() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cancelStep()
}

// upTo returns a random duration in [0, d).
func (w *worker) upTo(d time.Duration) time.Duration { return time.Duration(w.rng.Int64N(int64(d))) }

func (w *worker) chance(percent int) bool { return w.rng.IntN(100) < percent }

// request describes an acquire call, and thereby the errors that it may return.
type request struct{ try, hasMaxHold, revocable, nested bool }

// step takes one random action. It returns the error of the first call.
func (w *worker) step(ctx context.Context) error {
	sleep(ctx, w.upTo(10*time.Millisecond))
	keys := pick(w.rng, w.journal.keySets...)
	switch config := w.pool.node.config; {
	case !config.AllFeatures:
		return w.lock(ctx, w.subset(keys))
	case w.chance(3):
		return w.lockNested(ctx)
	case w.chance(10):
		return w.lockCached(ctx, pick(w.rng, keys[0], keys[0]+"cached"))
	case w.chance(10) && !config.Client:
		return w.revoke(ctx, pick(w.rng, slices.Concat(keys, w.journal.semaphores, []string{keys[0] + "cached"})...))
	}
	keys, opts := w.randomFeatures(keys)
	return w.lock(ctx, keys, opts...)
}

// subset returns some of the keys, usually one.
func (w *worker) subset(keys []string) []string {
	if w.chance(70) {
		return []string{pick(w.rng, keys...)}
	}
	return shuffled(w.rng, keys)[:1+w.rng.IntN(len(keys))]
}

// lock makes one random acquire call, then uses and releases the lease.
func (w *worker) lock(ctx context.Context, keys []string, opts ...coordinator.AcquireOption) (err error) {
	// Short timeouts make cancellation race with the grant.
	timeout := 4 * w.ttl
	if w.chance(30) {
		timeout = pick(w.rng, 10*time.Millisecond, 300*time.Millisecond)
	}
	callCtx, cancel := context.WithTimeout(ctx, w.upTo(timeout))
	defer cancel()

	r := request{try: w.chance(30), hasMaxHold: w.chance(5), revocable: w.chance(50)}
	if w.chance(25) && !w.pool.node.config.FixedTTL {
		opts = append(opts, coordinator.WithTTL(w.minTTL+w.upTo(w.ttl)))
	}
	if r.hasMaxHold {
		opts = append(opts, coordinator.WithMaxHold(w.minTTL+w.upTo(w.ttl)))
	}
	if r.revocable {
		opts = append(opts, coordinator.WithMetadata(revocable))
	}

	var lease *history.Lease
	acquire, acquireAll := w.client.Acquire, w.client.AcquireAll
	if r.try {
		acquire, acquireAll = w.client.TryAcquire, w.client.TryAcquireAll
	}
	if len(keys) > 1 || w.chance(15) {
		lease, err = acquireAll(callCtx, keys, opts...)
	} else {
		lease, err = acquire(callCtx, keys[0], opts...)
	}
	if err != nil {
		return w.checkError(callCtx, r, err)
	}
	w.use(ctx, lease, keys, r.hasMaxHold)
	w.release(lease)
	return nil
}

// checkError reports an unexpected error of an acquire call. It returns err.
func (w *worker) checkError(ctx context.Context, r request, err error) error {
	if !w.expectedError(ctx, r, err) {
		w.report("unexpected error for request %+v: %v", r, err)
	}
	return err
}

// expectedError reports whether an acquire call is allowed to return err.
func (w *worker) expectedError(ctx context.Context, r request, err error) bool {
	var e *coordinator.Error
	switch {
	case !errors.As(err, &e):
		return false
	case errors.Is(err, coordinator.ErrClosed):
		return w.pool.shuttingDown.Load()
	case errors.Is(err, coordinator.ErrLocked):
		return r.try && e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, coordinator.ErrRevoked):
		return r.revocable
	case errors.Is(err, coordinator.ErrWouldDeadlock):
		return r.nested
	case errors.Is(err, coordinator.ErrDiskSpace):
		return e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, coordinator.ErrUnavailable): // a blocking call waits through outages
		return (r.try || ctx.Err() != nil) && e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return ctx.Err() != nil
	}
	return (r.try || r.hasMaxHold) && errors.Is(err, coordinator.ErrLeaseLost)
}

// acquireWithRetry retries while the members report low disk space.
func (w *worker) acquireWithRetry(key string) (*history.Lease, error) {
	for ctx := w.pool.ctx; ; sleep(ctx, 50*time.Millisecond) {
		lease, err := w.client.Acquire(ctx, key)
		if !errors.Is(err, coordinator.ErrDiskSpace) || ctx.Err() != nil {
			return lease, err
		}
	}
}

// use is the critical section. Some of its writes deliberately skip the lease
// check, so that only the fencing token protects the register.
func (w *worker) use(ctx context.Context, lease *history.Lease, keys []string, hasMaxHold bool) {
	for range 1 + w.rng.IntN(3) {
		if lease.Held() {
			w.access(lease, keys...)
		}
		sleep(ctx, w.upTo(5*time.Millisecond))
	}
	long := w.pool.node.config.LongHolds
	switch n := w.rng.IntN(100); {
	case long && n < 8:
		sleep(ctx, w.upTo(w.ttl/20))
		w.access(lease, keys...)
	case long && n < 9:
		sleep(ctx, w.upTo(2*w.ttl))
		w.access(lease, keys...)
	case long && (n < 10 || hasMaxHold && n < 20):
		// Each call of Remaining extends the recorded period of ownership.
		ctx, cancel := context.WithTimeout(ctx, 2*w.ttl)
		defer cancel()
		for ctx.Err() == nil && lease.Remaining() > 0 && !w.pool.shuttingDown.Load() {
			sleep(ctx, 100*time.Millisecond)
		}
		w.access(lease, keys...)
	case n < 30:
		for _, key := range keys {
			w.checkFenced(lease, key, w.read(key, lease.Token(key)))
		}
	}
}

// access writes to each exclusive key and reads each shared key. A semaphore's tokens are
// not fences, so it only records the validity of such a lease.
func (w *worker) access(lease *history.Lease, keys ...string) {
	lease.Remaining() // records how long the keys must stay locked after a crash
	for _, key := range keys {
		switch lease.Access(key).Mode {
		case coordinator.ModeExclusive:
			w.checkFenced(lease, key, w.write(key, lease.Token(key)))
		case coordinator.ModeShared:
			w.checkFenced(lease, key, w.read(key, lease.Token(key)))
		}
	}
}

// checkFenced checks the error of a read or write. If the register rejects the token of
// a lease that is still held, mutual exclusion was violated.
func (w *worker) checkFenced(lease *history.Lease, key string, err error) {
	switch stale := errors.Is(err, token.ErrStale); {
	case stale && lease.Held():
		w.report("token %v of %q is stale but its lease is still held", lease.Token(key), key)
	case err != nil && !stale:
		w.report("register: %v", err)
	}
}

func (w *worker) read(key string, t token.Token) error {
	_, err := w.client.FencedRead(key, t, func() (string, error) {
		var result ReadResult
		err := w.pool.node.register.Call("Register.Read", Access{Round: w.journal.round, Key: key, Token: t}, &result)
		if result.Stale {
			err = token.ErrStale
		}
		return result.Value, err
	})
	return err
}

// write writes a unique value.
func (w *worker) write(key string, t token.Token) error {
	w.writes++
	a := Access{
		Node: w.pool.node.config.ID, Round: w.journal.round, Key: key, Token: t,
		Value: fmt.Sprintf("%s.%d.%d", w.pool.name, w.index, w.writes),
	}
	return w.client.Write(key, t, a.Value, func() error {
		stale := false
		err := w.pool.node.register.Call("Register.Write", a, &stale)
		if stale {
			return token.ErrStale
		}
		return err
	})
}

// release releases the lease, sometimes with a timeout too short for a commit.
func (w *worker) release(lease *history.Lease) {
	timeout := 2 * w.ttl
	if w.chance(10) {
		timeout = 1 + w.upTo(5*time.Millisecond)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	start := time.Now()
	err := lease.Release(ctx)
	var e *coordinator.Error
	unknown := errors.As(err, &e) && e.Outcome == coordinator.OutcomeUnknown
	switch {
	case err == nil, errors.Is(err, coordinator.ErrLeaseLost):
	case unknown && errors.Is(err, context.DeadlineExceeded) && ctx.Err() != nil:
	case unknown && errors.Is(err, coordinator.ErrUnavailable) && time.Since(start) >= w.minTTL:
	default:
		w.report("unexpected Release error: %v", err)
	}
	if lease.Held() {
		w.report("lease still held after Release returned %v", err)
	}
}

func (w *worker) report(format string, args ...any) {
	w.pool.report("worker %d: %s", w.index, fmt.Sprintf(format, args...))
}

// report sends a violation to the parent, which fails the test.
func (p *workerPool) report(format string, args ...any) {
	msg := p.name + " " + fmt.Sprintf(format, args...)
	if err := p.node.register.Call("Register.Report", msg, nil); err != nil {
		fmt.Fprintf(os.Stderr, "report %q: %v\n", msg, err)
	}
}
