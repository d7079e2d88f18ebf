package hooks

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/token"
)

// A Recorder learns what a process tells its callers, so that a test can check the history of all
// calls. Unlike an observer, it is called at once and misses nothing. Its methods may be called with
// locks held, so they must neither block nor call the process.
//
// id identifies a request. remaining is the validity of its lease, and is negative if that has passed.
type Recorder interface {
	// Requested is called before a request is sent.
	Requested(id any, r Request)
	// Failed is called if no caller will receive a lease.
	Failed(id any, err error)
	// Delivered is called before the first caller receives the lease, with the token of each key.
	Delivered(id any, tokens []token.Token)
	// Lost is called if a delivered lease is lost before its release.
	Lost(id any, remaining time.Duration, cause error)
	// Released is called whenever the holder releases the lease. interrupted means that it panicked.
	Released(id any, remaining time.Duration, interrupted bool)
	// Finished is called once the groups have removed the request.
	Finished(id any)
	// Admin is called before an administrator's change is sent. done receives the result.
	Admin(r protocol.AdminRequest) (done func(error))
}

// A Request describes an acquire.
type Request struct {
	Keys                    []string
	Access                  any // a []coordinator.Access with one element per key
	Try, Cached             bool
	TTL, MinHold, LockDelay time.Duration
}
