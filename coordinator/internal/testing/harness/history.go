package harness

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/token"
)

// callLog has the calls of all processes of one cluster. It is safe for concurrent use.
type callLog struct {
	mu        sync.Mutex
	last      history.Instant // the latest result of now
	calls     []*call
	processes int
}

// A call is an acquire with the end of its lease, or an administrator's change.
type call struct {
	history.Record
	node int

	end         history.Record  // without a key; its Kind is empty until the lease is delivered
	ended       bool            // the lease was lost or released
	validUntil  history.Instant // the deadline that the lease had when it was released cleanly
	mayEndEarly bool
}

// now returns a time that is later than all earlier results.
//
// Without delays on the links, a whole test can pass in one instant of virtual time. history.Check
// would take all its calls as concurrent, and would accept two holders of one key.
func (l *callLog) now() history.Instant {
	l.last = max(l.last+1, history.Now())
	return l.last
}

// check checks the calls so far, and forgets them.
func (l *callLog) check(t testing.TB) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var records []history.Record
	for _, c := range l.calls {
		records = append(records, c.records()...)
	}
	l.calls = nil
	if err := history.Check(records, Timeout); err != nil {
		t.Errorf("%v\nif the test breaks an assumption on purpose, see harness.Node.AllowEarlyExpiry", err)
	}
}

func (c *call) records() []history.Record {
	request, end := c.Record, c.end
	if c.mayEndEarly {
		// The delays start with the early end, and a wrong clock shortens them as well.
		request.MinHold = min(request.MinHold, time.Nanosecond)
		request.LockDelay = min(request.LockDelay, time.Nanosecond)
		end.Call = request.Return
	}
	records := []history.Record{request}
	for i := 0; end.Kind != "" && i < len(c.Keys); i++ {
		end.Keys = c.Keys[i : i+1]
		end.Tokens = c.Tokens[i : i+1]
		records = append(records, end)
	}
	return records
}

// allowEarlyExpiry implements Node.AllowEarlyExpiry.
func (l *callLog) allowEarlyExpiry(node int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.calls {
		released := c.end.Outcome == history.OK
		if c.node == node && c.end.Kind != "" && !released {
			c.mayEndEarly = true
		}
	}
}

// recorder implements hooks.Recorder for one process.
type recorder struct {
	*callLog
	node     int
	name     string
	requests map[any]*call
}

func (l *callLog) newRecorder(node int) *recorder {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.processes++
	name := fmt.Sprintf("node %d (process %d)", node, l.processes)
	return &recorder{callLog: l, node: node, name: name, requests: map[any]*call{}}
}

// begin adds a call whose outcome is not known yet.
func (r *recorder) begin(id any, record history.Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	record.Client = r.name
	record.Outcome = history.Unknown
	record.Call = r.now()
	record.Return = history.Never
	c := &call{Record: record, node: r.node}
	r.calls = append(r.calls, c)
	r.requests[id] = c
}

func (r *recorder) update(id any, change func(c *call, now history.Instant)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(r.requests[id], r.now())
}

func (r *recorder) Requested(id any, request hooks.Request) {
	kind := history.Acquire
	if request.Try {
		kind = history.Try
	}
	r.begin(id, history.Record{
		Kind: kind, Keys: request.Keys, Access: request.Access.([]coordinator.Access),
		TTL: request.TTL, MinHold: request.MinHold, LockDelay: request.LockDelay, Cached: request.Cached,
	})
}

func (r *recorder) Failed(id any, err error) {
	// err may wrap an error of the test, whose methods may block.
	failure := err.(*coordinator.Error)
	_, locked := failure.Err.(*coordinator.LockedError)
	r.update(id, func(c *call, now history.Instant) {
		switch {
		case locked:
			c.Outcome = history.Locked
			c.Return = now
		case failure.Outcome == coordinator.OutcomeUnknown:
			c.GaveUp = now
		default:
			c.Outcome = history.Failed
			c.Return = now
		}
	})
}

func (r *recorder) Delivered(id any, tokens []token.Token) {
	r.update(id, func(c *call, now history.Instant) {
		c.Outcome = history.OK
		c.Tokens = tokens
		c.Return = now
		c.end = history.Record{Kind: history.End, Client: r.name, Outcome: history.Unknown, Unclean: true, Call: now, Return: history.Never}
	})
}

// Lost records that the keys must stay locked for as long as Lease.Remaining would have promised.
func (r *recorder) Lost(id any, remaining time.Duration, cause error) {
	r.update(id, func(c *call, now history.Instant) {
		c.ended = true
		c.end.Call = max(c.Return, now+history.Instant(remaining))
		c.end.Revoked = errors.Is(cause, coordinator.ErrRevoked)
	})
}

func (r *recorder) Released(id any, remaining time.Duration, interrupted bool) {
	r.update(id, func(c *call, now history.Instant) {
		if c.ended {
			c.end.Call = min(c.end.Call, now)
			return
		}
		c.ended = true
		c.end.Call = now
		c.end.Unclean = interrupted
		c.validUntil = now + history.Instant(remaining)
	})
}

// Finished confirms a release, unless the lease may have expired first and left its lock-delay.
func (r *recorder) Finished(id any) {
	r.update(id, func(c *call, now history.Instant) {
		if now < c.validUntil {
			c.end.Outcome = history.OK
			c.end.Return = now
		}
	})
}

func (r *recorder) Admin(request protocol.AdminRequest) (done func(error)) {
	id := &request
	switch revoke := request.Revoke; {
	case revoke != nil:
		r.begin(id, history.Record{Kind: history.Revoke, Keys: []string{revoke.Key}, Tokens: []token.Token{revoke.Token}, EndDelay: revoke.EndDelay})
	case request.Detached != nil:
		change := request.Detached
		kind := history.Detach
		if change.Op == protocol.DetachedRelease {
			kind = history.Release
		}
		r.begin(id, history.Record{Kind: kind, Keys: []string{change.Key}, Tokens: []token.Token{change.Token}, Duration: change.Duration})
	default:
		return func(error) {}
	}
	return func(err error) {
		if err != nil {
			r.Failed(id, err)
			return
		}
		r.update(id, func(c *call, now history.Instant) {
			c.Outcome = history.OK
			c.Return = now
		})
	}
}
