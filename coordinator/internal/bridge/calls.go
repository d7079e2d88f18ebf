package bridge

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/internal/netstream"
)

// A CallHost is what the calls of a partition.Service need of a member or a spare.
type CallHost interface {
	// ServeCalls sets the function that answers the dials for protocol.ServiceCalls. It must be
	// called before the host starts.
	ServeCalls(serve func(*netstream.Request))
	// Address returns the address at which others reach this process, or "" if it is not known yet.
	// changed is closed when it may have changed.
	Address() (address string, changed <-chan struct{})
	// Policies returns the present rules for clients. It does not block.
	Policies() *policy.Rules
}

// A CallOutcome is the kind of result that the caller of a partition.Service has got.
type CallOutcome string

// These are the values of a metric's label.
const (
	CallOK        CallOutcome = "ok"
	CallUnchanged CallOutcome = "unchanged"
	CallNotRun    CallOutcome = "not_run"
	CallUnknown   CallOutcome = "unknown"
)

// A CallObserver records the calls of the process's Services. Its functions must not block.
type CallObserver struct {
	Called  func(method string, outcome CallOutcome, took time.Duration) // in the caller
	Handled func(method string, took time.Duration)                      // in the owner
}

// AddCallObserver passes all later calls to observer.
func (p *Partitions) AddCallObserver(observer CallObserver) {
	p.mu.Lock()
	defer p.mu.Unlock()
	observers := append(slices.Clip(p.loadObservers()), observer)
	p.observers.Store(&observers)
}

// ObserveCall passes a call that has just ended to the observers.
func (p *Partitions) ObserveCall(method string, outcome CallOutcome, began time.Time) {
	for _, observer := range p.loadObservers() {
		observer.Called(method, outcome, time.Since(began))
	}
}

// ObserveHandler passes a handler that has just returned to the observers.
func (p *Partitions) ObserveHandler(method string, began time.Time) {
	for _, observer := range p.loadObservers() {
		observer.Handled(method, time.Since(began))
	}
}

func (p *Partitions) loadObservers() []CallObserver {
	if observers := p.observers.Load(); observers != nil {
		return *observers
	}
	return nil
}
