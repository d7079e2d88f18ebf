package partition

import (
	"sync"
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// A registry is how a Set's calls of Run and of work are known to its routers. The zero value is
// ready to use.
type registry struct {
	runs atomic.Int64 // the number of calls of Run

	mu    sync.Mutex
	calls map[leaseID]*workCall
}

type leaseID struct {
	key   string
	token token.Token
}

func (r *registry) add(lease *coordinator.Lease, call *workCall) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.calls == nil {
		r.calls = map[leaseID]*workCall{}
	}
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
