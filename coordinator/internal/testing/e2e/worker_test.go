//go:build unix

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/token"
)

// workerPool runs the workers of one node, inside the child process.
type workerPool struct {
	*history.Process // its name starts with its role
	node             *Node
	workers          []*worker
	journal          *journal
	resume           chan struct{} // closed by ResumeWorkers

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// journal records the calls of one process during one round.
type journal struct {
	*history.Recorder
	file     *os.File
	round    int
	keys     []string // one in each group
	workload history.Keys

	stopWatches context.CancelFunc
}

func (j *journal) close() error {
	j.stopWatches()
	return errors.Join(j.Err(), j.file.Close())
}

// openJournal starts the journal of a round. All nodes derive the same keys.
func (p *workerPool) openJournal(round int) error {
	path := filepath.Join(p.node.config.JournalDir, fmt.Sprintf("journal-%d-%s.jsonl", round, p.Name))
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	j := &journal{Recorder: history.NewJournal(file, p.Name+" "), file: file, round: round}
	j.keys = history.KeyPerGroup(fmt.Sprint(round), p.node.config.Groups)
	j.workload = history.NewKeys(j.keys, round)
	var ctx context.Context
	ctx, j.stopWatches = context.WithCancel(p.ctx)
	if p.node.config.AllFeatures {
		for _, key := range j.workload.Watched {
			p.wg.Go(func() { p.Watch(ctx, key) })
		}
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
	p := &workerPool{node: n, Process: &history.Process{
		Name: fmt.Sprintf("%s%d.%d", role, n.config.ID, os.Getpid()), Coordinator: n.coord,
		Counters: &n.counters, WaitRunning: func() {}, Report: n.report,
		TTL: n.config.TTL, MinTTL: 4 * n.config.ElectionTimeout, Pace: 10 * time.Millisecond,
		AllFeatures: n.config.AllFeatures, LongHolds: n.config.LongHolds, Admin: !n.config.Client,
	}}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	if err := p.openJournal(load.Round); err != nil {
		return err
	}
	for i := range n.config.Workers {
		w := &worker{
			Worker: history.Worker{Process: p.Process, Rand: rand.New(rand.NewPCG(load.Seed, uint64(i)))},
			pool:   p, index: i, tasks: make(chan func(), 1), cancelStep: func() {},
		}
		w.switchJournal(p.journal)
		p.workers = append(p.workers, w)
		p.wg.Go(w.loop)
	}
	if n.config.FreshKeys {
		p.wg.Go(p.lockFreshKeys)
	}
	n.pool = p
	return nil
}

// lockFreshKeys locks and releases new keys until the pool stops. Any state that outlives its key
// then shows as growth. The requests are large, so that the Raft log reaches its full size within
// minutes.
func (p *workerPool) lockFreshKeys() {
	const (
		interval       = 50 * time.Millisecond
		keysPerRequest = 8
	)
	padding := strings.Repeat("x", 200)
	for request := 0; wait.Sleep(p.ctx, interval); request++ {
		keys := make([]string, keysPerRequest)
		for i := range keys {
			keys[i] = fmt.Sprintf("{%s/%d}/%d/%s", p.Name, request, i, padding)
		}
		// A fault may fail the call. The workers check which errors are allowed.
		err := p.Coordinator.DoAll(p.ctx, keys, func(context.Context, *coordinator.LeaseSet) error { return nil })
		if err == nil {
			p.node.fresh.Add(keysPerRequest)
		}
	}
}

// SwitchRound returns once no worker uses the previous round's keys or journal.
func (n *Node) SwitchRound(round int, _ *Empty) error {
	p, previous := n.pool, n.pool.journal
	if err := p.openJournal(round); err != nil {
		return err
	}
	err := p.run(p.workers, func(w *worker, reply func(error)) {
		w.switchJournal(p.journal)
		reply(nil)
	})
	return errors.Join(err, previous.close())
}

// AcquireInEveryGroup makes each worker acquire and release a key in every
// group. Workers then wait for ResumeWorkers, so as not to delay slower ones.
func (n *Node) AcquireInEveryGroup(Empty, *Empty) error {
	pause := n.pool.newPause()
	return n.pool.run(n.pool.workers, func(w *worker, reply func(error)) {
		for _, key := range history.Shuffled(w.Rand, w.journal.keys) {
			lease, err := w.acquireWithRetry(key)
			if err != nil {
				reply(err)
				return
			}
			w.Access(lease, key)
			w.Release(lease)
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
		w.Access(lease, key)
		(*held)[w.index] = HeldKey{key, lease.Token(key)}
		reply(nil)
		pause()
		w.Access(lease, key)
		w.Release(lease)
	})
}

// ResumeWorkers ends the pause that follows AcquireInEveryGroup and HoldKeys.
func (n *Node) ResumeWorkers(Empty, *Empty) error {
	close(n.pool.resume)
	return nil
}

// worker is a goroutine that takes random steps unless the pool gives it a task.
type worker struct {
	history.Worker
	pool    *workerPool
	index   int
	tasks   chan func()
	journal *journal

	mu         sync.Mutex
	cancelStep context.CancelFunc
}

func (w *worker) switchJournal(j *journal) {
	w.journal = j
	w.Keys = j.workload
	w.Client = j.Client(w.Coordinator)
	w.Register = remoteRegister{w.pool.node, j.round}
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
			if err := w.Step(ctx); errors.Is(err, coordinator.ErrClosed) {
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

// acquireWithRetry retries while the members report low disk space.
func (w *worker) acquireWithRetry(key string) (*history.Lease, error) {
	for ctx := w.pool.ctx; ; wait.Sleep(ctx, 50*time.Millisecond) {
		lease, err := w.Client.Acquire(ctx, key)
		if !errors.Is(err, coordinator.ErrDiskSpace) || ctx.Err() != nil {
			return lease, err
		}
	}
}

// remoteRegister is one round of the parent's Register. It implements history.Register.
type remoteRegister struct {
	node  *Node
	round int
}

func (r remoteRegister) Read(key string, t token.Token) (string, error) {
	var result ReadResult
	err := r.node.register.Call("Register.Read", Access{Round: r.round, Key: key, Token: t}, &result)
	if result.Stale {
		err = token.ErrStale
	}
	return result.Value, err
}

func (r remoteRegister) Write(key string, t token.Token, value string) error {
	stale := false
	err := r.node.register.Call("Register.Write", Access{Node: r.node.config.ID, Round: r.round, Key: key, Token: t, Value: value}, &stale)
	if stale {
		return token.ErrStale
	}
	return err
}

// report sends a violation to the parent, which fails the test.
func (n *Node) report(violation string) {
	if err := n.register.Call("Register.Report", violation, nil); err != nil {
		fmt.Fprintf(os.Stderr, "report %q: %v\n", violation, err)
	}
}
