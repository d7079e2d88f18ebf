package bridge

import (
	"sync"
	"sync/atomic"
	"time"
)

// Partitions is the state that all sets of one process share, and what package partition tells
// package metrics about them. The zero value is ready to use.
type Partitions struct {
	Owned    atomic.Int64  // partitions whose leases the process holds
	Moves    atomic.Uint64 // partitions that it has taken, not counting restarts of their work
	Failures atomic.Uint64 // terms that failed, returned early or lost their leases

	LocalCalls     atomic.Uint64 // routed calls that ran in this process
	ForwardedCalls atomic.Uint64 // those that it forwarded, and that were not refused
	RepeatedCalls  atomic.Uint64 // times that a forwarded call was refused

	WaitingForOwner atomic.Int64 // routed calls whose partition nobody serves
	WaitingForKey   atomic.Int64 // routed calls that wait for their key's turn

	observers atomic.Pointer[[]CallObserver] // replaced under mu

	mu   sync.Mutex
	runs map[RunID]*Run
}

// A RunID is the name of a set, and the value that a process has passed to its Run.
type RunID struct{ Name, Value string }

// A Run is the sum of the calls of Run that have one RunID.
type Run struct {
	Share   atomic.Int64 // partitions that the process should work on
	Working atomic.Int64 // partitions that it works on

	calls int // guarded by Partitions.mu
}

// Add records that a call of Run has begun.
func (p *Partitions) Add(id RunID) *Run {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.runs == nil {
		p.runs = map[RunID]*Run{}
	}
	if p.runs[id] == nil {
		p.runs[id] = new(Run)
	}
	p.runs[id].calls++
	return p.runs[id]
}

// Remove undoes Add.
func (p *Partitions) Remove(id RunID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.runs[id].calls--
	if p.runs[id].calls == 0 {
		delete(p.runs, id)
	}
}

// Calls returns the number of calls of Run that have the given ID.
func (p *Partitions) Calls(id RunID) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if run := p.runs[id]; run != nil {
		return run.calls
	}
	return 0
}

// Idle returns how many partitions of its shares the process is not working on.
func (p *Partitions) Idle() (idle int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, run := range p.runs {
		idle += max(0, run.Share.Load()-run.Working.Load())
	}
	return idle
}

// An OptionReader reads acquire options. Every [Admin] is one. Option is coordinator.AcquireOption,
// which this package cannot import.
type OptionReader[Option any] interface {
	// OnlyTTL returns an option that selects the same TTL as opts and has no other effect, and that
	// TTL. A client's policy may shorten a default TTL.
	OnlyTTL(opts []Option) (Option, time.Duration)
}
