package dashboard

import (
	"cmp"
	"container/heap"
	"slices"
	"time"
)

const (
	// topKCounters is the number of keys that a topK tracks. A key's sum is
	// overestimated by at most total/topKCounters.
	topKCounters = 128
	// hotKeyPeriod is the interval at which hotKeys discards old data.
	hotKeyPeriod = 10 * time.Minute
)

// topK estimates the keys with the largest sums in fixed memory. It always
// includes every key whose sum exceeds total/topKCounters.
//
// It implements Space-Saving: Metwally, Agrawal and El Abbadi, "Efficient
// Computation of Frequent and Top-k Elements in Data Streams", 2005.
type topK struct {
	byKey    map[string]*counter
	counters []*counter // min-heap by sum
}

// counter tracks one key, whose true sum is between sum-excess and sum.
type counter struct {
	key         string
	sum, excess time.Duration
	index       int // in the heap
}

func newTopK() *topK { return &topK{byKey: make(map[string]*counter, topKCounters)} }

func (t *topK) add(key string, d time.Duration) {
	c := t.byKey[key]
	switch {
	case c != nil:
	case len(t.counters) < topKCounters:
		c = &counter{key: key}
		heap.Push(t, c)
		t.byKey[key] = c
	default: // replace the smallest counter and inherit its sum
		c = t.counters[0]
		delete(t.byKey, c.key)
		c.key, c.excess = key, c.sum
		t.byKey[key] = c
	}
	c.sum += d
	heap.Fix(t, c.index)
}

func (t *topK) Len() int           { return len(t.counters) }
func (t *topK) Less(i, j int) bool { return t.counters[i].sum < t.counters[j].sum }
func (t *topK) Swap(i, j int) {
	t.counters[i], t.counters[j] = t.counters[j], t.counters[i]
	t.counters[i].index, t.counters[j].index = i, j
}
func (t *topK) Push(c any) {
	c.(*counter).index = len(t.counters)
	t.counters = append(t.counters, c.(*counter))
}
func (t *topK) Pop() any { panic("unreachable") }

// hotKeys tracks wait time per key over the current and the previous period.
type hotKeys struct {
	start             time.Time // start of the current period
	current, previous *topK
}

func newHotKeys() hotKeys { return hotKeys{current: newTopK(), previous: newTopK()} }

// rotate starts a new period if the current one has ended. Slightly older events
// count toward the current period because events can arrive out of order.
func (h *hotKeys) rotate(at time.Time) {
	switch age := at.Sub(h.start); {
	case age > -hotKeyPeriod && age < hotKeyPeriod:
		return
	case age >= hotKeyPeriod && age < 2*hotKeyPeriod:
		h.previous = h.current
	default: // long idle time, or a large backward step of the clock
		h.previous = newTopK()
	}
	h.start, h.current = at, newTopK()
}

func (h *hotKeys) add(at time.Time, key string, d time.Duration) {
	h.rotate(at)
	h.current.add(key, d)
}

// hottest returns the n keys with the most wait time. It counts only the time that is known to be
// a key's own. Otherwise, among thousands of rarely used keys, the latest ones would look hot.
func (h *hotKeys) hottest(at time.Time, n int) []hotKey {
	h.rotate(at)
	sums := map[string]time.Duration{}
	for _, s := range []*topK{h.current, h.previous} {
		for _, c := range s.counters {
			sums[c.key] += c.sum - c.excess
		}
	}
	keys := make([]hotKey, 0, len(sums))
	for key, sum := range sums {
		keys = append(keys, hotKey{Key: key, Waited: seconds(sum)})
	}
	slices.SortFunc(keys, func(a, b hotKey) int {
		return cmp.Or(cmp.Compare(b.Waited, a.Waited), cmp.Compare(a.Key, b.Key))
	})
	return keys[:min(n, len(keys))]
}
