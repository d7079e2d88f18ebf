package dashboard

import (
	"cmp"
	"container/heap"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	// scanTimeout limits a scan, which for remote groups depends on the network.
	scanTimeout = 30 * time.Second
	// maxListed is the number of leases kept for each sort order.
	maxListed = 1000
	// queuesShown is the number of queues listed.
	queuesShown = 30
	// queuePreview is the number of waiters per key in JSON lists.
	queuePreview = 5
)

// listedKey is what a scan keeps of a key. A KeyInfo has up to 32 holders with their metadata, and
// can be fifty times as large.
type listedKey struct {
	rank
	row keyRow
}

// rank holds the properties by which keys are sorted.
type rank struct {
	key       string
	since     time.Time // of the oldest lease or delay
	held      bool
	remaining time.Duration
	waiters   int
}

func rankOf(k *coordinator.KeyInfo) rank {
	r := rank{key: k.Key, held: isHeld(k), remaining: k.Remaining, waiters: k.QueueLength}
	if oldest := oldestLease(k); oldest != nil {
		r.since = oldest.Since
	}
	return r
}

// order is a sort order for the lease list.
type order struct {
	name string
	less func(a, b rank) bool
}

// orders lists the sort orders. The first is the default.
var orders = []order{
	{"age", func(a, b rank) bool { return a.since.Before(b.since) }},
	{"waiters", moreWaiters},
	{"expiry", func(a, b rank) bool { return a.held && (!b.held || a.remaining < b.remaining) }},
	{"key", func(a, b rank) bool { return a.key < b.key }},
}

func moreWaiters(a, b rank) bool {
	return a.waiters > b.waiters || a.waiters == b.waiters && a.key < b.key
}

// oldestLease returns the oldest lease on k, or else its oldest detached lock, or else its oldest
// delay, or else nil.
func oldestLease(k *coordinator.KeyInfo) *coordinator.Holder {
	if k.Holder == nil && len(k.Delayed) > 0 {
		return &k.Delayed[max(0, slices.IndexFunc(k.Delayed, isDetached))]
	}
	return k.Holder
}

func isDetached(h coordinator.Holder) bool { return h.Delay == coordinator.DelayDetached }

// isHeld reports whether k has a lease or a detached lock. No one works under any other delay.
func isHeld(k *coordinator.KeyInfo) bool {
	return k.Holder != nil || slices.ContainsFunc(k.Delayed, isDetached)
}

// isOverdue reports whether the oldest lease on k had no time left when k was read. A revoked lease
// is never overdue, because its time runs out even while its holder renews.
func isOverdue(k *coordinator.KeyInfo) bool {
	return k.TTL > 0 && k.Remaining == 0 && !k.Holder.Revoked
}

// keySeq is the result of Coordinator.List.
type keySeq = iter.Seq2[coordinator.KeyInfo, error]

// listKeys lists the keys that start with prefix and are greater than after. It works without a
// quorum, because that is when an operator needs the dashboard most.
func listKeys(ctx context.Context, node *coordinator.Coordinator, prefix, after string) keySeq {
	return node.List(ctx, prefix, coordinator.WithStartAfter(after), coordinator.WithStaleRead(), coordinator.WithMaxWaiters(queuePreview))
}

// scanCache shares one scan of all keys between requests.
type scanCache = sharedRead[*scanResult]

// scanResult is the immutable result of a scan.
type scanResult struct {
	at       time.Time
	duration time.Duration
	leases   map[string][]*listedKey // up to maxListed per sort order
	queues   []*listedKey            // longest first, including keys with no holder
	sets     setLinks                // of all keys, including those that are not listed
	held     int                     // number of keys with a lease or delay
	queued   int                     // number of keys with waiters
	err      error                   // non-nil if the scan ended early
}

func (r *scanResult) cost() (time.Duration, error) { return r.duration, r.err }

func (d *Dashboard) scanKeys(keys keySeq) *scanResult {
	f := &scanResult{at: time.Now(), leases: make(map[string][]*listedKey, len(orders))}
	heaps := make([]boundedHeap, len(orders))
	for i, o := range orders {
		heaps[i] = boundedHeap{less: o.less, limit: maxListed}
	}
	queues := boundedHeap{less: moreWaiters, limit: queuesShown}
	rows := d.newRowBuilder()
	for k, err := range keys {
		if err != nil {
			f.err = err
			break
		}
		f.sets.add(k.Key)
		r := rankOf(&k)
		var listed *listedKey // built only if a heap keeps it, and shared by the heaps
		offer := func(h *boundedHeap) {
			if !h.keeps(r) {
				return
			}
			if listed == nil {
				listed = &listedKey{rank: r, row: rows.key(k, f.at)}
			}
			h.add(listed)
		}
		if oldestLease(&k) != nil {
			f.held++
			for i := range heaps {
				offer(&heaps[i])
			}
		}
		if k.QueueLength > 0 {
			f.queued++
			offer(&queues)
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
// remove.
type boundedHeap struct {
	keys  []*listedKey
	less  func(a, b rank) bool
	limit int
}

// keeps reports whether a key is among the first limit keys seen so far.
func (h *boundedHeap) keeps(r rank) bool { return len(h.keys) < h.limit || h.less(r, h.keys[0].rank) }

// add adds a key that the heap keeps.
func (h *boundedHeap) add(k *listedKey) {
	if len(h.keys) < h.limit {
		heap.Push(h, k)
		return
	}
	h.keys[0] = k
	heap.Fix(h, 0)
}

// sorted returns the keys in order. The heap must not be used afterwards.
func (h *boundedHeap) sorted() []*listedKey {
	slices.SortStableFunc(h.keys, func(a, b *listedKey) int {
		switch {
		case h.less(a.rank, b.rank):
			return -1
		case h.less(b.rank, a.rank):
			return 1
		}
		return cmp.Compare(a.key, b.key)
	})
	return h.keys
}

func (h *boundedHeap) Len() int           { return len(h.keys) }
func (h *boundedHeap) Less(i, j int) bool { return h.less(h.keys[j].rank, h.keys[i].rank) }
func (h *boundedHeap) Swap(i, j int)      { h.keys[i], h.keys[j] = h.keys[j], h.keys[i] }
func (h *boundedHeap) Push(k any)         { h.keys = append(h.keys, k.(*listedKey)) }
func (h *boundedHeap) Pop() any           { panic("unreachable") }
