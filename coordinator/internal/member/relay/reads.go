package relay

import (
	"container/list"
	"context"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/member/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
)

// activeRead is a query or admin request that has not been answered.
type activeRead struct {
	request wire.Request
	run     func(context.Context, wire.Request) error // responds, unless it returns an error
	arrived time.Time
	size    int  // as charged to serverConn.buffered
	watch   int  // 1 if it counts in serverConn.watches, or else 0
	inQuota bool // counts in Server.watches

	// Exactly one of these is set, under serverConn.mu.
	waiting *list.Element      // in serverConn.waitingReads
	cancel  context.CancelFunc // ends run
}

// isProbe reports whether r is a router's probe. That must not wait for other reads, or a healthy
// member could fail it.
func (r *activeRead) isProbe() bool {
	return r.request.Op == wire.OpQuery && r.request.Query.IndexOnly() && r.watch == 0
}

func (r *activeRead) cost() time.Duration {
	if r.request.Op == wire.OpAdmin {
		return adminCost
	}
	return readCost + time.Duration(r.request.Size())*byteCost
}

// admitRead runs r on its own goroutine once the throttle allows. It does not block.
//
// Until then r waits in a queue, which has a single goroutine. A name can have tens of thousands of
// reads waiting. If each had a goroutine, the garbage collector would spend long enough on their
// stacks to delay all other names.
func (c *serverConn) admitRead(r *activeRead) {
	c.buffered.Add(r.size)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reads[r.request.ID] = r
	c.watches += r.watch
	if r.isProbe() || !c.admitting && c.trySpend(fair.Reads, r.cost()) {
		c.runReadLocked(r)
		return
	}
	r.waiting = c.waitingReads.PushBack(r)
	if !c.admitting {
		c.admitting = true
		c.wg.Go(c.admitWaitingReads)
	}
}

// admitWaitingReads runs the reads in c.waitingReads in order, until there are none. Only one read of
// each connection thus waits for the throttle, so the processes of one name take turns as well.
func (c *serverConn) admitWaitingReads() {
	for {
		c.mu.Lock()
		first := c.waitingReads.Front()
		c.admitting = first != nil
		c.mu.Unlock()
		if first == nil {
			return
		}
		// After an error the connection is closed, and the read ends at once.
		_ = c.spend(c.ctx, fair.Reads, first.Value.(*activeRead).cost())
		c.mu.Lock()
		// The oldest read is the likeliest to have been canceled meanwhile. The next takes its place.
		first = c.waitingReads.Front()
		if first != nil {
			r := first.Value.(*activeRead)
			c.stopWaitingLocked(r)
			c.runReadLocked(r)
		}
		c.mu.Unlock()
	}
}

// stopWaitingLocked removes r from c.waitingReads, and reports whether it was there.
func (c *serverConn) stopWaitingLocked(r *activeRead) bool {
	if r.waiting == nil {
		return false
	}
	c.waitingReads.Remove(r.waiting)
	r.waiting = nil
	return true
}

func (c *serverConn) runReadLocked(r *activeRead) {
	ctx, cancel := context.WithCancel(c.ctx)
	r.cancel = cancel
	c.wg.Go(func() {
		defer cancel()
		err := ctx.Err()
		if err == nil {
			err = r.run(ctx, r.request)
		}
		c.finishRead(r, err)
	})
}

// cancelRead ends the read with the given ID, and returns its age. It returns 0 if there is none.
func (c *serverConn) cancelRead(id uint64) time.Duration {
	c.mu.Lock()
	r := c.reads[id]
	wasWaiting := r != nil && c.stopWaitingLocked(r)
	c.mu.Unlock()
	if r == nil {
		return 0
	}
	if wasWaiting {
		c.finishRead(r, context.Canceled)
	} else {
		r.cancel()
	}
	return time.Since(r.arrived)
}

// finishRead answers r with err, unless that is nil, and releases what r holds.
func (c *serverConn) finishRead(r *activeRead, err error) {
	if err != nil { // also if it was canceled; see package wire
		c.respond(outgoing{Response: wire.Response{ID: r.request.ID, Error: err.Error()}})
	}
	if r.inQuota {
		c.s.watches.Return(c.name)
	}
	c.buffered.Add(-r.size)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.reads, r.request.ID)
	c.watches -= r.watch
}
