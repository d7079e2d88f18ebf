// Package keymerge merges the sorted keys of all groups, and decides which pages to read for that.
// It does no I/O.
//
// The least key can be in any group, so the merge needs a page from every group before it can
// return one key. If those were full pages, a caller that wants a hundred keys from 32 groups would
// wait for 8,192. Keys are spread over the groups by a hash, so each group is asked only for its
// share of one page, with a margin for chance.
//
// When the merge has returned the last key that it has read from a group, it cannot continue
// without that group's next page. The groups are consumed at about the same rate, so others will
// soon need a page too, and reading them one by one would cost a round trip each. A refill reads
// them together, and divides a fixed number of items among them. If only one group has the keys,
// because they have the same hash tag, it is the only one to be read again and gets full pages.
//
// Sizes are in items, as defined by [protocol.Key.Items].
package keymerge

import (
	"cmp"
	"math"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

const (
	// marginDeviations is the margin of a first page, in standard deviations of a group's share.
	marginDeviations = 4
	// refillItems is the total size of the pages of one refill.
	refillItems = 2 * protocol.MaxPageItems
	// refillGroups is the largest number of groups in one refill.
	refillGroups = 16
	// lowItems is the number of buffered items below which a group may be read again.
	lowItems = refillItems / refillGroups
)

// A Read asks for the next page of a group.
type Read struct {
	Group int    // counted from 0
	After string // see protocol.Range
	Limit int    // see protocol.Range
}

// A Merger merges the keys of several groups. Before each call to Next, the caller must call Reads,
// and Add for each Read that it returns. A Merger is not safe for concurrent use.
type Merger struct {
	cursors []cursor  // by group
	ready   []*cursor // those that have keys, sorted by the first
	started bool      // the first pages were requested
	blocked bool      // a cursor has no keys, but its group has more
}

// A cursor is a position in the keys of one group.
type cursor struct {
	group int
	keys  []protocol.Key // added, but not yet returned by Next
	items int            // size of keys
	last  string         // the next page starts after this key
	more  bool           // the group has keys after last
}

// New returns a Merger for the keys that are greater than after. groups must be positive.
func New(groups int, after string) *Merger {
	m := &Merger{cursors: make([]cursor, groups)}
	for i := range m.cursors {
		m.cursors[i] = cursor{group: i, last: after, more: true}
	}
	return m
}

// Reads returns the pages to add before the next call to Next, usually none. They are of different
// groups, and can be read concurrently.
func (m *Merger) Reads() []Read {
	if m.started && !m.blocked {
		return nil
	}
	var low []*cursor
	for i := range m.cursors {
		if c := &m.cursors[i]; c.more && c.items < lowItems {
			low = append(low, c)
		}
	}
	limit := firstLimit(len(m.cursors))
	if m.started {
		// Prefer the groups whose keys will run out first. The first of them has none left.
		slices.SortFunc(low, func(a, b *cursor) int { return cmp.Compare(a.last, b.last) })
		low = low[:min(len(low), refillGroups)]
		limit = refillItems / len(low)
	}
	m.started = true
	m.blocked = false
	reads := make([]Read, len(low))
	for i, c := range low {
		reads[i] = Read{Group: c.group, After: c.last, Limit: min(limit, protocol.MaxPageItems)}
	}
	return reads
}

// firstLimit returns a size for the first pages at which they probably contain the first
// MaxPageItems keys. A group's share of those has about a Poisson distribution, whose standard
// deviation is the square root of its mean. The merge needs one key more, to know that it comes later.
func firstLimit(groups int) int {
	mean := protocol.MaxPageItems / float64(groups)
	return int(math.Ceil(mean+marginDeviations*math.Sqrt(mean))) + 1
}

// Add adds the page for a Read. more reports whether the group has keys after it. An empty page
// ends the group, so the merge can continue without a group that cannot be read.
func (m *Merger) Add(group int, page []protocol.Key, more bool) {
	c := &m.cursors[group]
	if len(page) == 0 {
		c.more = false
		return
	}
	c.more = more
	c.last = page[len(page)-1].Key
	for i := range page {
		c.items += page[i].Items()
	}
	if len(c.keys) > 0 {
		c.keys = slices.Concat(c.keys, page)
		return
	}
	c.keys = page
	m.insertReady(c)
}

// Next returns the next key and its group, or false after the last key.
func (m *Merger) Next() (key protocol.Key, group int, ok bool) {
	if len(m.ready) == 0 {
		return protocol.Key{}, 0, false
	}
	c := m.ready[0]
	m.ready = slices.Delete(m.ready, 0, 1)
	key = c.keys[0]
	c.keys = c.keys[1:]
	c.items -= key.Items()
	if len(c.keys) > 0 {
		m.insertReady(c)
	} else {
		m.blocked = c.more
	}
	return key, c.group, true
}

func (m *Merger) insertReady(c *cursor) {
	i, _ := slices.BinarySearchFunc(m.ready, c, func(a, b *cursor) int { return cmp.Compare(a.keys[0].Key, b.keys[0].Key) })
	m.ready = slices.Insert(m.ready, i, c)
}
