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

// A CallObserver records a call that this process has made. It must not block.
type CallObserver func(method string, outcome CallOutcome, took time.Duration)

// AddCallObserver passes all later calls to observe.
func (p *Partitions) AddCallObserver(observe CallObserver) {
	p.mu.Lock()
	defer p.mu.Unlock()
	observers := append(slices.Clip(p.loadObservers()), observe)
	p.observers.Store(&observers)
}

// ObserveCall passes a call that has just ended to the observers.
func (p *Partitions) ObserveCall(method string, outcome CallOutcome, began time.Time) {
	for _, observe := range p.loadObservers() {
		observe(method, outcome, time.Since(began))
	}
}

func (p *Partitions) loadObservers() []CallObserver {
	if observers := p.observers.Load(); observers != nil {
		return *observers
	}
	return nil
}
