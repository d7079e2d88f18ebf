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
	// A multi-key request stays within one key set, so history.Check can search
	// each set separately.
	keySets [][]string
}

func (j *journal) close() error { return errors.Join(j.Err(), j.file.Close()) }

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
	if err := p.openJournal(load.Round); err != nil {
		return err
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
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
	pause := n.pool.newPause()
	return n.pool.run(n.pool.workers, func(w *worker, reply func(error)) {
		for _, key := range shuffled(w.rng, w.journal.keys) {
			lease, err := w.acquireWithRetry(key)
			if err != nil {
				reply(err)
				return
			}
			w.write(lease, key)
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
		w.write(lease, key)
		(*held)[w.index] = HeldKey{key, lease.Token(key)}
		reply(nil)
		pause()
		w.write(lease, key)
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

// step makes one random acquire call, then uses and releases the lease. It
// returns the error of the acquire call.
func (w *worker) step(ctx context.Context) (err error) {
	sleep(ctx, w.upTo(10*time.Millisecond))
	keys := shuffled(w.rng, pick(w.rng, w.journal.keySets...))
	keys = keys[:1+w.rng.IntN(len(keys))]

	// Short timeouts make cancellation race with the grant.
	timeout := 4 * w.ttl
	if w.chance(30) {
		timeout = pick(w.rng, 10*time.Millisecond, 300*time.Millisecond)
	}
	callCtx, cancel := context.WithTimeout(ctx, w.upTo(timeout))
	defer cancel()

	var opts []coordinator.AcquireOption
	if w.chance(25) && !w.pool.node.config.FixedTTL {
		opts = append(opts, coordinator.WithTTL(w.minTTL+w.upTo(w.ttl)))
	}
	hasMaxHold := w.chance(5)
	if hasMaxHold {
		opts = append(opts, coordinator.WithMaxHold(w.minTTL+w.upTo(w.ttl)))
	}
	if w.chance(20) {
		opts = append(opts, coordinator.WithMetadata(fmt.Sprintf("worker %d", w.index)))
	}

	var lease *history.Lease
	try := w.chance(30)
	acquire, acquireAll := w.client.Acquire, w.client.AcquireAll
	if try {
		acquire, acquireAll = w.client.TryAcquire, w.client.TryAcquireAll
	}
	if w.chance(30) {
		lease, err = acquireAll(callCtx, keys, opts...)
	} else {
		keys = keys[:1]
		lease, err = acquire(callCtx, keys[0], opts...)
	}
	if err != nil {
		if !w.expectedError(callCtx, try, hasMaxHold, err) {
			w.report("unexpected acquire error: %v", err)
		}
		return err
	}
	w.use(ctx, lease, keys, hasMaxHold)
	w.release(lease)
	return nil
}

// expectedError reports whether an acquire call is allowed to return err.
func (w *worker) expectedError(ctx context.Context, try, hasMaxHold bool, err error) bool {
	var e *coordinator.Error
	switch {
	case !errors.As(err, &e):
		return false
	case errors.Is(err, coordinator.ErrClosed):
		return w.pool.shuttingDown.Load()
	case errors.Is(err, coordinator.ErrLocked):
		return try && e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, coordinator.ErrDiskSpace):
		return e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, coordinator.ErrUnavailable): // a blocking call waits through outages
		return (try || ctx.Err() != nil) && e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return ctx.Err() != nil
	}
	return (try || hasMaxHold) && errors.Is(err, coordinator.ErrLeaseLost)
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
			w.write(lease, keys...)
		}
		sleep(ctx, w.upTo(5*time.Millisecond))
	}
	long := w.pool.node.config.LongHolds
	switch n := w.rng.IntN(100); {
	case long && n < 8:
		sleep(ctx, w.upTo(w.ttl/20))
		w.write(lease, keys...)
	case long && n < 9:
		sleep(ctx, w.upTo(2*w.ttl))
		w.write(lease, keys...)
	case long && (n < 10 || hasMaxHold && n < 20):
		// Each call of Remaining extends the recorded period of ownership.
		ctx, cancel := context.WithTimeout(ctx, 2*w.ttl)
		defer cancel()
		for ctx.Err() == nil && lease.Remaining() > 0 && !w.pool.shuttingDown.Load() {
			sleep(ctx, 100*time.Millisecond)
		}
		w.write(lease, keys...)
	case n < 30:
		for _, key := range keys {
			_, _ = w.client.Read(key, func() (value string, err error) {
				err = w.pool.node.register.Call("Register.Read", Access{Round: w.journal.round, Key: key}, &value)
				return value, err
			})
		}
	}
}

// write writes a unique value to each key. If the register rejects the token of
// a lease that is still held, mutual exclusion was violated.
func (w *worker) write(lease *history.Lease, keys ...string) {
	lease.Remaining() // records how long the keys must stay locked after a crash
	for _, key := range keys {
		w.writes++
		a := Access{
			Node: w.pool.node.config.ID, Round: w.journal.round, Key: key, Token: lease.Token(key),
			Value: fmt.Sprintf("%s.%d.%d", w.pool.name, w.index, w.writes),
		}
		stale := false
		err := w.client.Write(key, a.Token, a.Value, func() error {
			err := w.pool.node.register.Call("Register.Write", a, &stale)
			if stale {
				return token.ErrStale
			}
			return err
		})
		switch {
		case stale && lease.Held():
			w.report("token %v of %q is stale but its lease is still held", a.Token, key)
		case err != nil && !stale:
			w.report("write: %v", err)
		}
	}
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

// report sends a violation to the parent, which fails the test.
func (w *worker) report(format string, args ...any) {
	msg := fmt.Sprintf("%s worker %d: ", w.pool.name, w.index) + fmt.Sprintf(format, args...)
	if err := w.pool.node.register.Call("Register.Report", msg, nil); err != nil {
		fmt.Fprintf(os.Stderr, "report %q: %v\n", msg, err)
	}
}
