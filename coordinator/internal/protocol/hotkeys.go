package protocol

import (
	"cmp"
	"container/heap"
	"maps"
	"slices"
	"time"
)

// This file estimates, in fixed memory, which keys have been used most in the last minutes.

const (
	// topKCounters is the number of keys that a topK tracks. A key's sum is
	// overestimated by at most total/topKCounters.
	topKCounters = 128
	// HotKeyPeriod is the interval at which a Tracker discards old data.
	HotKeyPeriod = 10 * time.Minute
)

// topK estimates the keys with the largest sums in fixed memory. It always
// includes every key whose sum exceeds total/topKCounters.
//
// It implements Space-Saving: Metwally, Agrawal and El Abbadi, "Efficient
// Computation of Frequent and Top-k Elements in Data Streams", 2005.
type topK struct {
	byKey    map[string]*keyCounter
	counters []*keyCounter // min-heap by sum
}

// keyCounter tracks one key, whose true sum is between sum-excess and sum.
type keyCounter struct {
	key         string
	sum, excess int64
	index       int // in the heap
}

func newTopK() *topK { return &topK{byKey: make(map[string]*keyCounter, topKCounters)} }

func (t *topK) add(key string, weight int64) {
	c := t.byKey[key]
	switch {
	case c != nil:
	case len(t.counters) < topKCounters:
		c = &keyCounter{key: key}
		heap.Push(t, c)
		t.byKey[key] = c
	default: // replace the smallest counter and inherit its sum
		c = t.counters[0]
		delete(t.byKey, c.key)
		c.key, c.excess = key, c.sum
		t.byKey[key] = c
	}
	c.sum += weight
	heap.Fix(t, c.index)
}

// lowerBound returns the part of a key's sum that is known to be its own, or 0 if the key is not
// tracked.
func (t *topK) lowerBound(key string) int64 {
	c := t.byKey[key]
	if c == nil {
		return 0
	}
	return c.sum - c.excess
}

func (t *topK) Len() int           { return len(t.counters) }
func (t *topK) Less(i, j int) bool { return t.counters[i].sum < t.counters[j].sum }
func (t *topK) Swap(i, j int) {
	t.counters[i], t.counters[j] = t.counters[j], t.counters[i]
	t.counters[i].index, t.counters[j].index = i, j
}
func (t *topK) Push(c any) {
	c.(*keyCounter).index = len(t.counters)
	t.counters = append(t.counters, c.(*keyCounter))
}
func (t *topK) Pop() any { panic("unreachable") }

// periodUsage holds the uses of keys in one period.
//
// Busy uses have counters of their own. Otherwise, frequent uses of many free keys would take the
// counter of a contended key, which is used rarely because its callers wait.
type periodUsage struct {
	weights *topK
	busy    *topK
}

func newPeriodUsage() periodUsage { return periodUsage{weights: newTopK(), busy: newTopK()} }

// keys returns each tracked key once.
func (p periodUsage) keys() (keys []HotKey) {
	for name := range p.weights.byKey {
		keys = append(keys, HotKey{Name: name, Weight: p.weights.lowerBound(name), Busy: p.busy.lowerBound(name)})
	}
	for name := range p.busy.byKey {
		if p.weights.byKey[name] == nil {
			keys = append(keys, HotKey{Name: name, Busy: p.busy.lowerBound(name)})
		}
	}
	return keys
}

// HotKeyTracker sums a weight per key over the current and the previous period. It is not safe for
// concurrent use.
type HotKeyTracker struct {
	start             time.Time // start of the current period
	current, previous periodUsage
}

// NewHotKeyTracker returns an empty Tracker.
func NewHotKeyTracker() *HotKeyTracker {
	return &HotKeyTracker{current: newPeriodUsage(), previous: newPeriodUsage()}
}

// rotate starts a new period if the current one has ended. Slightly older events
// count toward the current period because events can arrive out of order.
func (h *HotKeyTracker) rotate(at time.Time) {
	switch age := at.Sub(h.start); {
	case age > -HotKeyPeriod && age < HotKeyPeriod:
		return
	case age >= HotKeyPeriod && age < 2*HotKeyPeriod:
		h.previous = h.current
	default: // long idle time, or a large backward step of the clock
		h.previous = newPeriodUsage()
	}
	h.start, h.current = at, newPeriodUsage()
}

// Add records a use of key. The weight must not be negative.
func (h *HotKeyTracker) Add(at time.Time, key string, weight int64, busy bool) {
	h.rotate(at)
	h.current.weights.add(key, weight)
	if busy {
		h.current.busy.add(key, 1)
	}
}

// HotKey holds lower bounds of a key's use. They include only what is known to be the key's own.
// Otherwise, among thousands of rarely used keys, the latest ones would look hot.
type HotKey struct {
	Name   string
	Weight int64
	Busy   int64 // uses that found the key busy
}

// Keys returns the tracked keys in no order. A key can appear once for each period; see [Hottest].
func (h *HotKeyTracker) Keys(at time.Time) []HotKey {
	h.rotate(at)
	return slices.Concat(h.current.keys(), h.previous.keys())
}

// Hottest sums keys by name, and returns the hottest n. Those that were busy most often come first,
// and among equals those with the most weight. One busy use counts as none, because among thousands
// of rarely used keys, each of the latest has that.
//
// The result always includes the n/2 keys with the most weight. Otherwise many keys that were each
// busy a few times would displace one that has most of the load.
func Hottest(keys []HotKey, n int) []HotKey {
	sums := map[string]HotKey{}
	for _, k := range keys {
		k.Weight += sums[k.Name].Weight
		k.Busy += sums[k.Name].Busy
		sums[k.Name] = k
	}
	heavier := func(a, b HotKey) int {
		return cmp.Or(cmp.Compare(b.Weight, a.Weight), cmp.Compare(b.Busy, a.Busy), cmp.Compare(a.Name, b.Name))
	}
	busier := func(a, b HotKey) int {
		return cmp.Or(cmp.Compare(max(b.Busy, 1), max(a.Busy, 1)), heavier(a, b))
	}
	sorted := slices.SortedFunc(maps.Values(sums), heavier)
	others := sorted[min(n/2, len(sorted)):]
	slices.SortFunc(others, busier)
	hottest := sorted[:min(n, len(sorted))]
	slices.SortFunc(hottest, busier)
	return hottest
}
