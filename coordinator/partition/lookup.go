package partition

import (
	"context"
	"errors"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

const (
	// Bounds of the exponential backoff between lookups while gates stay closed.
	minLookupInterval = 2 * time.Millisecond
	maxLookupInterval = 100 * time.Millisecond
	// lookupIntervalPerKey is added to maxLookupInterval for each key that a lookup reads.
	lookupIntervalPerKey = 50 * time.Microsecond
	// pageTimeout is how long each page of a list may delay the reads of single keys.
	pageTimeout = 500 * time.Millisecond

	// A lookup reads single keys while that is cheaper than a list, which takes one request for
	// each group, and one for each further page.
	listRequests = 8
	keysPerPage  = 256
)

// runLookups looks up the owners of all partitions whose gates are closed, again and again. More
// calls therefore cause no more lookups.
func (t *table) runLookups() {
	backoff := wait.Backoff{Base: minLookupInterval}
	for {
		wanted, isIdle := t.nextLookup()
		if isIdle {
			select {
			case <-t.wake:
				backoff.Reset()
				continue
			case <-t.ctx.Done():
				return
			}
		}
		keys := t.lookUp(wanted)
		backoff.Limit = maxLookupInterval + time.Duration(keys)*lookupIntervalPerKey
		select {
		case <-time.After(backoff.Next()):
		case <-t.changed:
			backoff.Reset()
		case <-t.ctx.Done():
			return
		}
	}
}

// nextLookup returns the closed gates, by partition, except those whose last read has not ended. It
// also reports whether there are no gates at all.
func (t *table) nextLookup() (wanted map[int]*gate, isIdle bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	wanted = map[int]*gate{}
	for p, g := range t.gates {
		if g.ctx.Err() == nil && !t.reading[p] {
			wanted[p] = g
		}
	}
	return wanted, len(t.gates) == 0
}

// lookUp reads the owners of the wanted partitions, and returns the number of keys that this takes.
//
// A group that is down must not delay the calls for partitions in other groups. A list needs every
// group, so it has a short timeout. A single key needs only its own, and nothing waits for its
// read.
func (t *table) lookUp(wanted map[int]*gate) (keys int) {
	if len(wanted) > listRequests+t.set.count/keysPerPage {
		err := t.readAll()
		if !errors.Is(err, coordinator.ErrUnavailable) && !errors.Is(err, context.DeadlineExceeded) {
			for _, g := range wanted {
				openIfPermanent(g, err)
			}
			return t.set.count
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for p, g := range wanted {
		t.reading[p] = true
		go t.readOne(p, g)
	}
	return len(wanted)
}

// readAll stores the owner of every partition.
func (t *table) readAll() error {
	pages := 1 + t.set.count/keysPerPage
	ctx, cancel := context.WithTimeout(t.ctx, time.Duration(pages)*pageTimeout)
	defer cancel()
	owners, err := t.set.Owners(ctx)

	t.mu.Lock()
	defer t.mu.Unlock()
	for p, owner := range owners {
		t.setOwner(p, owner)
	}
	return err
}

// readOne stores the owner of partition p. It goes on if g opens first. Otherwise a router whose
// callers give up sooner than a read takes would never learn the owner.
func (t *table) readOne(p int, g *gate) {
	owner, err := t.set.inspect(t.ctx, p)
	openIfPermanent(g, err)

	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		t.setOwner(p, owner)
	}
	delete(t.reading, p)
}

// openIfPermanent fails the calls that wait at g, if another lookup would fail with err too.
func openIfPermanent(g *gate, err error) {
	if isPermanent(err) {
		g.open(err)
	}
}
