package loadgen

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// CallTimeout limits each acquire and each release of an Application.
const CallTimeout = 10 * time.Second

const (
	// workUnit is the work that a computing goroutine does between two checks for its end.
	workUnit = 5 * time.Millisecond
	// minPeriod and maxPeriod bound each period with or without an intermittent load.
	minPeriod = 2 * time.Second
	maxPeriod = 8 * time.Second
)

// ApplicationPlan describes the load of a process that has other work besides its locks.
type ApplicationPlan struct {
	// Index identifies the application. It selects the keys, and seeds the random arrivals.
	Index int
	// The requests and pairs that are due within Duration are measured.
	Duration time.Duration
	// Pairs and requests arrive at random, whether or not earlier ones have finished.
	PairsPerSecond, RequestsPerSecond float64
	// Each request works for RequestTime and allocates RequestBytes.
	RequestTime  time.Duration
	RequestBytes int
	// Goroutines is the number of goroutines that compute without blocking.
	Goroutines int
	// PeriodSeed, if not zero, makes those goroutines come and go, and seeds the periods.
	PeriodSeed uint64
	// Spin makes all work use real CPU time. By default, it only occupies a Go processor.
	Spin bool
}

// ApplicationResult holds the measurements of an Application.
type ApplicationResult struct {
	// Acquire is measured from the call. A failed acquire counts as at least CallTimeout.
	Acquire Histogram
	// Request is measured from the time at which the request was due.
	Request Histogram
	// Failures counts the pairs whose acquire or release failed.
	Failures int
}

// AcquireFunc acquires a key. It must be safe for concurrent use.
type AcquireFunc func(ctx context.Context, key string) (release func(context.Context) error, err error)

// Application executes an ApplicationPlan.
type Application struct {
	plan    ApplicationPlan
	acquire AcquireFunc
	start   Instant
	cancel  context.CancelFunc
	running sync.WaitGroup // all goroutines
	pending sync.WaitGroup // requests and acquires that are still to be measured

	mu     sync.Mutex
	result ApplicationResult
}

// RunApplication starts the load of p, and blocks until the measured requests and acquires have
// returned. The load continues until Stop.
//
// Suppose that it ended after p.Duration. An acquire that started just before would then finish on
// an idle cluster, and the slower a system is, the more of its acquires would. For the same
// reason, the caller must not stop one application while another is still measuring.
func RunApplication(p ApplicationPlan, acquire AcquireFunc) *Application {
	ctx, cancel := context.WithCancel(context.Background())
	a := &Application{plan: p, acquire: acquire, start: Now(), cancel: cancel}
	const requestStream, pairStream = 1, 2
	a.startArrivals(ctx, requestStream, p.RequestsPerSecond, a.request)
	a.startArrivals(ctx, pairStream, p.PairsPerSecond, a.pair)
	for range p.Goroutines {
		a.running.Go(func() { a.compute(ctx) })
	}
	a.pending.Wait()
	return a
}

// Stop ends the load, cancels the unfinished releases, and waits for all goroutines.
func (a *Application) Stop() ApplicationResult {
	a.cancel()
	a.running.Wait()
	return a.result
}

// startArrivals calls handle in a new goroutine for each arrival of a Poisson process.
func (a *Application) startArrivals(ctx context.Context, stream uint64, perSecond float64, handle func(ctx context.Context, due Instant)) {
	if perSecond == 0 {
		return
	}
	random := rand.New(rand.NewPCG(uint64(a.plan.Index), stream))
	meanGap := float64(time.Second) / perSecond
	due := a.start
	arrive := func() {
		arrival := due
		a.running.Go(func() { handle(ctx, arrival) })
		due = due.Add(time.Duration(random.ExpFloat64() * meanGap))
		time.Sleep(due.Sub(Now()))
	}
	a.pending.Add(1)
	a.running.Go(func() {
		for a.measured(due) {
			a.pending.Add(1)
			arrive()
		}
		a.pending.Done()
		for ctx.Err() == nil {
			arrive()
		}
	})
}

func (a *Application) measured(due Instant) bool { return due.Sub(a.start) < a.plan.Duration }

// record adds a latency to h if the arrival is measured. Each arrival must call it once.
func (a *Application) record(h *Histogram, due Instant, latency time.Duration) {
	if !a.measured(due) {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	h.Add(latency)
	a.pending.Done()
}

func (a *Application) request(_ context.Context, due Instant) {
	buffer := make([]byte, a.plan.RequestBytes)
	a.work(a.plan.RequestTime)
	runtime.KeepAlive(buffer)
	a.record(&a.result.Request, due, Now().Sub(due))
}

func (a *Application) pair(ctx context.Context, due Instant) {
	key := fmt.Sprintf("busy/%d/%d", a.plan.Index, due)
	acquireCtx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	start := Now()
	release, err := a.acquire(acquireCtx, key)
	latency := Now().Sub(start)
	failed := err != nil
	if failed {
		latency = max(latency, CallTimeout)
	}
	a.record(&a.result.Acquire, due, latency)
	if !failed {
		releaseCtx, cancel := context.WithTimeout(ctx, CallTimeout)
		defer cancel()
		failed = release(releaseCtx) != nil && ctx.Err() == nil
	}
	if failed && a.measured(due) {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.result.Failures++
	}
}

// compute works until ctx is done. All goroutines with the same PeriodSeed pause together.
func (a *Application) compute(ctx context.Context) {
	random := rand.New(rand.NewPCG(a.plan.PeriodSeed, 0))
	period := func() time.Duration { return minPeriod + time.Duration(random.Int64N(int64(maxPeriod-minPeriod))) }
	pause := a.start.Add(period())
	for ctx.Err() == nil {
		a.work(workUnit)
		if a.plan.PeriodSeed != 0 && Now() >= pause {
			resume := pause.Add(period())
			pause = resume.Add(period())
			sleep(ctx, resume.Sub(Now()))
		}
	}
}

// work occupies a Go processor for d, not counting the time for which it is preempted.
func (a *Application) work(d time.Duration) {
	for d > 0 {
		if a.plan.Spin {
			d -= spin()
		} else {
			d = sleepOnProcessor(d)
		}
	}
}

// spin uses the CPU for a time that is much shorter than a time slice, and returns that time.
func spin() time.Duration {
	const step = 50 * time.Microsecond
	end := Now().Add(step)
	for Now() < end {
	}
	return step
}

// sleepOnProcessor sleeps in a raw system call. The Go scheduler does not know of the call, so
// the goroutine keeps its processor as if it were computing, but leaves the core to other
// processes. The scheduler's preemption signal ends the sleep early, and sleepOnProcessor returns
// the time that remains. The goroutine then yields in the prologue of the next call, which inlining
// would remove.
//
//go:noinline
func sleepOnProcessor(d time.Duration) time.Duration {
	wanted := unix.NsecToTimespec(int64(d))
	var remaining unix.Timespec // written only if the sleep is interrupted
	_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&wanted)), uintptr(unsafe.Pointer(&remaining)), 0)
	return time.Duration(remaining.Nano())
}
