package partition

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

const (
	// Bounds of the exponential backoff between lookups that find no new owner. A lookup that reads
	// many keys raises the upper bound for each.
	minLookupInterval    = 2 * time.Millisecond
	maxLookupInterval    = 100 * time.Millisecond
	lookupIntervalPerKey = 50 * time.Microsecond
	// rewatchInterval is the delay after a watch of the roster has failed.
	rewatchInterval = time.Second

	// A lookup reads single keys while that is cheaper than a list, which takes one request for
	// each group, and one for each further page.
	listRequests = 8
	keysPerPage  = 256
)

// A table is what a router knows of the owners.
//
// It does not follow the partitions' keys, which would take a watch for each. A process that no
// longer owns a partition refuses the call, and the caller then asks for a lookup. But a process
// that has left cannot refuse, and its address may drop packets or belong to another program. So
// the table watches the roster, and knows only the owners that are on it.
type table struct {
	set     *Set
	self    coordinator.Process
	ctx     context.Context // ends at Shutdown
	wake    chan struct{}   // a partition is wanted
	changed chan struct{}   // the roster has changed

	mu        sync.Mutex
	owners    map[int]Owner
	roster    map[identity]bool
	rosterErr error   // why the roster cannot be used
	next      *lookup // has not begun
}

// A lookup reads the owners of some partitions, for all the calls that wait for them.
type lookup struct {
	wanted map[int]bool
	done   chan struct{}
	err    error
}

func newLookup() *lookup { return &lookup{wanted: map[int]bool{}, done: make(chan struct{})} }

// startTable returns a table whose goroutines run until the Coordinator starts to shut down.
func startTable(s *Set) *table {
	ctx, stop := bridge.AdminOf(s.c).UntilShutdown(context.Background())
	t := &table{
		set:     s,
		self:    s.self(),
		ctx:     ctx,
		wake:    make(chan struct{}, 1),
		changed: make(chan struct{}, 1),
		owners:  map[int]Owner{},
		next:    newLookup(),
	}
	go t.watchRoster()
	go func() {
		defer stop()
		t.serveLookups()
	}()
	return t
}

// owner returns the last known owner of partition p, or the zero Owner. It does not block.
func (t *table) owner(p int) (Owner, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	owner := t.owners[p]
	switch {
	case t.ctx.Err() != nil:
		return Owner{}, t.closedErr()
	case !t.roster[identity{owner.Process, owner.Value}]:
		return Owner{}, t.rosterErr
	}
	return owner, nil
}

func (t *table) closedErr() error { return fmt.Errorf("partition: %w", context.Cause(t.ctx)) }

// refresh blocks until a lookup of partition p has ended. It fails if ctx is done, or if another
// lookup would fail too.
func (t *table) refresh(ctx context.Context, p int) error {
	t.mu.Lock()
	l := t.next
	l.wanted[p] = true
	t.mu.Unlock()
	wait.Notify(t.wake)

	select {
	case <-l.done:
	case <-t.ctx.Done():
	case <-ctx.Done():
	}
	switch {
	case ctx.Err() != nil:
		cause := errors.Join(ctx.Err(), t.set.c.Available())
		return fmt.Errorf("%w serves %q: %w", ErrNoOwner, t.set.key(p), cause)
	case t.ctx.Err() != nil:
		return t.closedErr()
	case isPermanent(l.err):
		return l.err
	}
	return nil
}

func (t *table) watchRoster() {
	for {
		for info, err := range t.set.c.Watch(t.ctx, t.set.rosterKey()) {
			if err == nil {
				err = checkRoster(info.Holders, t.set.count)
			}
			roster := map[identity]bool{}
			for _, h := range info.Holders {
				if err == nil && !h.Revoked {
					roster[identityOf(h)] = true
				}
			}
			t.mu.Lock()
			t.roster = roster
			t.rosterErr = err
			t.mu.Unlock()
			wait.Notify(t.changed)
		}
		if !wait.Sleep(t.ctx, rewatchInterval) {
			return
		}
	}
}

// serveLookups runs one lookup at a time, so that more calls do not cause more lookups.
func (t *table) serveLookups() {
	backoff := wait.Backoff{Base: minLookupInterval}
	for {
		select {
		case <-t.wake:
		case <-t.ctx.Done():
			return
		}
		t.mu.Lock()
		l := t.next
		t.next = newLookup()
		t.mu.Unlock()

		var found map[int]Owner
		found, l.err = t.read(slices.Collect(maps.Keys(l.wanted)))
		if t.update(found, l.wanted) {
			backoff.Reset()
		}
		close(l.done)

		backoff.Limit = maxLookupInterval + time.Duration(len(found))*lookupIntervalPerKey
		select {
		case <-time.After(backoff.Next()):
		case <-t.changed: // partitions are about to move
			backoff.Reset()
		case <-t.ctx.Done():
			return
		}
	}
}

// update stores the result of a lookup, and reports whether a wanted partition has a new owner.
func (t *table) update(found map[int]Owner, wanted map[int]bool) (progress bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for p, owner := range found {
		isNew := owner.Token != 0 && owner != t.owners[p]
		progress = progress || isNew && wanted[p]
		t.owners[p] = owner
	}
	return progress
}

// read returns the owners of some or all of the wanted partitions, even if it fails.
func (t *table) read(wanted []int) (map[int]Owner, error) {
	found := map[int]Owner{}
	if len(wanted) > listRequests+t.set.count/keysPerPage {
		owners, err := t.set.Owners(t.ctx)
		if !errors.Is(err, coordinator.ErrUnavailable) {
			maps.Insert(found, slices.All(owners))
			return found, err
		}
		// A list needs every group, but a key only its own.
	}
	var mu sync.Mutex
	var reads errgroup.Group
	for _, p := range wanted {
		reads.Go(func() error {
			owner, err := t.set.inspect(t.ctx, p)
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			found[p] = owner
			return nil
		})
	}
	err := reads.Wait()
	return found, err
}
