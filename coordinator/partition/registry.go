package partition

import (
	"sync"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// A registry is how a Set's calls of Run and of work are known to its routers. The zero value is
// ready to use.
type registry struct {
	mu    sync.Mutex
	runs  map[string]int // the number of calls of Run, by value
	calls map[leaseID]*workCall
}

type leaseID struct {
	key   string
	token token.Token
}

// countRun adds delta to the number of calls of Run that publish value.
func (r *registry) countRun(value string, delta int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.runs == nil {
		r.runs = map[string]int{}
		r.calls = map[leaseID]*workCall{}
	}
	r.runs[value] += delta
	if r.runs[value] == 0 {
		delete(r.runs, value)
	}
}

// publishes reports whether a call of Run publishes value.
func (r *registry) publishes(value string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.runs[value] > 0
}

// add records a call of work. Its Run must have been counted.
func (r *registry) add(lease *coordinator.Lease, call *workCall) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls[leaseID{lease.Key(), lease.Token()}] = call
}

func (r *registry) remove(lease *coordinator.Lease) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.calls, leaseID{lease.Key(), lease.Token()})
}

// find returns the running call of work that has the given lease, or nil.
func (r *registry) find(key string, tok token.Token) *workCall {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.calls[leaseID{key, tok}]
}
