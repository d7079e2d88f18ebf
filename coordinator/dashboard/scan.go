package dashboard

import (
	"cmp"
	"container/heap"
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	// scanCacheTTL is the minimum time between scans.
	scanCacheTTL = 2 * time.Second
	// scanTimeout limits a scan, which for remote groups depends on the network.
	scanTimeout = 30 * time.Second
	// scanWait is how long a request waits for a scan if it can show the previous one instead.
	scanWait = 100 * time.Millisecond
	// scanGrace is how long after its expiry a scan can still be shown in that way.
	scanGrace = 30 * time.Second
	// maxListed is the number of leases kept for each sort order.
	maxListed = 1000
	// queuesShown is the number of queues listed.
	queuesShown = 30
	// queuePreview is the number of waiters per key in JSON lists.
	queuePreview = 5
)

// order is a sort order for the lease list.
type order struct {
	name string
	less func(a, b *coordinator.KeyInfo) bool
}

// orders lists the sort orders. The first is the default.
var orders = []order{
	{"age", func(a, b *coordinator.KeyInfo) bool { return oldestLease(a).Since.Before(oldestLease(b).Since) }},
	{"waiters", moreWaiters},
	{"remaining", func(a, b *coordinator.KeyInfo) bool {
		return a.Holder != nil && (b.Holder == nil || a.Remaining < b.Remaining)
	}},
	{"key", func(a, b *coordinator.KeyInfo) bool { return a.Key < b.Key }},
}

func moreWaiters(a, b *coordinator.KeyInfo) bool {
	return a.QueueLength > b.QueueLength || a.QueueLength == b.QueueLength && a.Key < b.Key
}

// oldestLease returns the oldest lease on k, or else its oldest delay, or else nil.
func oldestLease(k *coordinator.KeyInfo) *coordinator.Holder {
	if k.Holder == nil && len(k.Delayed) > 0 {
		return &k.Delayed[0]
	}
	return k.Holder
}

// keySeq is the result of Coordinator.List.
type keySeq = iter.Seq2[coordinator.KeyInfo, error]

// listKeys lists the keys that start with prefix. It works without a quorum, because that is when
// an operator needs the dashboard most.
func listKeys(ctx context.Context, node *coordinator.Coordinator, prefix string) keySeq {
	return node.List(ctx, prefix, coordinator.WithStaleRead(), coordinator.WithMaxWaiters(queuePreview))
}

// scanCache shares one scan of all keys between requests.
type scanCache struct {
	mu      sync.Mutex
	scan    *scanResult
	expires time.Time
	running chan struct{} // closed when the current scan ends; nil if there is none
}

// scanResult is the immutable result of a scan.
type scanResult struct {
	at       time.Time
	duration time.Duration
	leases   map[string][]coordinator.KeyInfo // up to maxListed per sort order
	queues   []coordinator.KeyInfo            // longest first, including keys with no holder
	held     int                              // number of keys with a lease or delay
	err      error                            // non-nil if the scan ended early
}

// get returns the cached result, and starts scan if that has expired.
//
// Only a scan of all keys can find the oldest leases, and it takes seconds for a million keys. So
// that an open page keeps updating meanwhile, get returns the previous result if the scan does not
// end within scanWait. It waits to the end only if there is no recent result.
func (s *scanCache) get(scan func() *scanResult) *scanResult {
	s.mu.Lock()
	previous := s.scan
	overdue := time.Since(s.expires)
	if previous != nil && overdue < 0 {
		s.mu.Unlock()
		return previous
	}
	if s.running == nil {
		s.running = make(chan struct{})
		go func() { s.finish(scan()) }()
	}
	done := s.running
	s.mu.Unlock()

	var timeout <-chan time.Time
	if previous != nil && overdue < scanGrace {
		timeout = time.After(scanWait)
	}
	select {
	case <-timeout:
		return previous
	case <-done:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.scan
}

// finish caches the result of the current scan. Slow scans are cached longer, so that scanning
// takes at most a tenth of the time. Failed scans are not, so that a client's page recovers soon
// after its connection.
func (s *scanCache) finish(result *scanResult) {
	ttl := scanCacheTTL
	if result.err == nil {
		ttl = max(ttl, 9*result.duration)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.scan = result
	s.expires = time.Now().Add(ttl)
	close(s.running)
	s.running = nil
}

func scanKeys(keys keySeq) *scanResult {
	f := &scanResult{at: time.Now(), leases: make(map[string][]coordinator.KeyInfo, len(orders))}
	heaps := make([]boundedHeap, len(orders))
	for i, o := range orders {
		heaps[i].less = o.less
	}
	queues := boundedHeap{less: moreWaiters}
	for k, err := range keys {
		if err != nil {
			f.err = err
			break
		}
		if oldestLease(&k) != nil {
			f.held++
			for i := range heaps {
				heaps[i].offer(&k, maxListed)
			}
		}
		if k.QueueLength > 0 {
			queues.offer(&k, queuesShown)
		}
	}
	f.queues = queues.sorted()
	for i, o := range orders {
		f.leases[o.name] = heaps[i].sorted()
	}
	f.duration = time.Since(f.at)
	return f
}

// boundedHeap retains the keys that sort first. Its root is the next key to
// evict.
type boundedHeap struct {
	keys []coordinator.KeyInfo
	less func(a, b *coordinator.KeyInfo) bool
}

// offer adds k if it is among the first limit keys seen so far.
func (h *boundedHeap) offer(k *coordinator.KeyInfo, limit int) {
	switch {
	case len(h.keys) < limit:
		heap.Push(h, *k)
	case h.less(k, &h.keys[0]):
		h.keys[0] = *k
		heap.Fix(h, 0)
	}
}

// sorted returns the keys in order. The heap must not be used afterwards.
func (h *boundedHeap) sorted() []coordinator.KeyInfo {
	slices.SortStableFunc(h.keys, func(a, b coordinator.KeyInfo) int {
		switch {
		case h.less(&a, &b):
			return -1
		case h.less(&b, &a):
			return 1
		}
		return cmp.Compare(a.Key, b.Key)
	})
	return h.keys
}

func (h *boundedHeap) Len() int           { return len(h.keys) }
func (h *boundedHeap) Less(i, j int) bool { return h.less(&h.keys[j], &h.keys[i]) }
func (h *boundedHeap) Swap(i, j int)      { h.keys[i], h.keys[j] = h.keys[j], h.keys[i] }
func (h *boundedHeap) Push(k any)         { h.keys = append(h.keys, k.(coordinator.KeyInfo)) }
func (h *boundedHeap) Pop() any           { panic("unreachable") }

const (
	// maxHits is the maximum number of search results.
	maxHits = 100
	// maxSearches is the maximum number of running and waiting searches.
	maxSearches = 8
)

// searchLimiter runs one search at a time and bounds the number waiting.
type searchLimiter struct {
	slots   chan struct{} // semaphore of size maxSearches
	running chan struct{} // semaphore of size 1
}

func newSearchLimiter() searchLimiter {
	return searchLimiter{make(chan struct{}, maxSearches), make(chan struct{}, 1)}
}

// begin waits until a search may run and returns a function to call afterwards.
// It returns nil if too many searches are waiting or ctx is done.
func (s *searchLimiter) begin(ctx context.Context) (end func()) {
	select {
	case s.slots <- struct{}{}:
	default:
		return nil
	}
	select {
	case s.running <- struct{}{}:
		return func() {
			<-s.running
			<-s.slots
		}
	case <-ctx.Done():
		<-s.slots
		return nil
	}
}

// search returns the first maxHits keys, which are those that start with prefix.
func (d *Dashboard) search(ctx context.Context, keys keySeq, prefix string) (searchResult, error) {
	h := searchResult{Prefix: prefix, Keys: []keyRow{}}
	end := d.searches.begin(ctx)
	if end == nil {
		return h, cmp.Or(ctx.Err(), errors.New("too many concurrent searches"))
	}
	defer end()
	now := time.Now()
	for k, err := range keys {
		if err != nil {
			return h, err
		}
		if len(h.Keys) == maxHits {
			h.More = true
			break
		}
		h.Keys = append(h.Keys, d.key(k, now))
	}
	return h, nil
}
