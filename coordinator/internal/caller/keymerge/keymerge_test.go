package keymerge

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

const pageItems = protocol.MaxPageItems

// A cluster has keys of equal size, and counts the reads of a merge.
type cluster struct {
	all     []string   // sorted
	groups  [][]string // sorted
	holders int        // of each key

	rounds       int
	items        int
	largestRound int // items, excluding the first round
}

func newCluster(groups, keys, holders int, groupOf func(i int) int) *cluster {
	c := &cluster{groups: make([][]string, groups), holders: holders}
	for i := range keys {
		key := fmt.Sprintf("%06d", i)
		group := groupOf(i)
		c.all = append(c.all, key)
		c.groups[group] = append(c.groups[group], key)
	}
	return c
}

func (c *cluster) read(r Read) (page []protocol.Key, more bool) {
	start, _ := slices.BinarySearch(c.groups[r.Group], r.After+"\x00")
	rest := c.groups[r.Group][start:]
	holders := make([]statemachine.Holder, c.holders)
	for len(page) < len(rest) && len(page)*c.holders < r.Limit {
		page = append(page, protocol.Key{KeySummary: statemachine.KeySummary{Key: rest[len(page)], Holders: holders}})
	}
	c.items += len(page) * c.holders
	return page, len(page) < len(rest)
}

// take returns the next n keys, or as many as are left.
func (c *cluster) take(t *testing.T, m *Merger, n int) (keys []string) {
	for range n {
		before := c.items
		reads := m.Reads()
		for _, r := range reads {
			require.True(t, protocol.Query{List: &protocol.Range{Limit: r.Limit}}.Valid(), "limit %d", r.Limit)
			page, more := c.read(r)
			m.Add(r.Group, page, more)
		}
		if c.rounds > 0 {
			c.largestRound = max(c.largestRound, c.items-before)
		}
		if len(reads) > 0 {
			c.rounds++
		}
		key, group, ok := m.Next()
		if !ok {
			break
		}
		_, found := slices.BinarySearch(c.groups[group], key.Key)
		require.True(t, found, "key %s is not in group %d", key.Key, group)
		keys = append(keys, key.Key)
	}
	return keys
}

// hashed spreads keys over groups as a hash would. It is the same in every run.
func hashed(groups int) func(int) int {
	rng := rand.New(rand.NewPCG(1, 1))
	return func(int) int { return rng.IntN(groups) }
}

func TestMerger_FirstPageTakesOneSmallRound(t *testing.T) {
	for groups, maxPages := range map[int]float64{1: 1, 4: 1.6, 16: 2.1, 64: 3.3, 256: 6} {
		c := newCluster(groups, 5000, 1, hashed(groups))
		require.Equal(t, c.all[:pageItems], c.take(t, New(groups, ""), pageItems))
		require.Equal(t, 1, c.rounds, "%d groups", groups)
		require.LessOrEqual(t, float64(c.items)/pageItems, maxPages, "%d groups", groups)
	}
}

func TestMerger_ReadsAllKeysInFewBoundedRounds(t *testing.T) {
	const keys = 20 * pageItems
	for name, test := range map[string]struct {
		groups, holders int
		groupOf         func(int) int
		maxRounds       int
	}{
		"one group":              {1, 1, hashed(1), 20},
		"four groups":            {4, 1, hashed(4), 16},
		"many groups":            {64, 1, hashed(64), 16},
		"most groups":            {256, 1, hashed(256), 17},
		"one hash tag":           {64, 1, func(int) int { return 7 }, 21},
		"one group after others": {64, 1, func(i int) int { return i * 64 / keys }, 65},
		"many holders":           {4, 32, hashed(4), 641},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(test.groups, keys, test.holders, test.groupOf)
			require.Equal(t, c.all, c.take(t, New(test.groups, ""), keys+1))
			require.Equal(t, keys*test.holders, c.items, "each key is read once")
			require.LessOrEqual(t, c.rounds, test.maxRounds)
			require.LessOrEqual(t, c.largestRound, refillItems+test.groups*(test.holders-1))
		})
	}
}

// The keys of group 1 sort after all others, so reading ahead in it would only use memory.
func TestMerger_BoundsBufferedItems(t *testing.T) {
	const keys, holders = 1000, 32
	c := newCluster(2, 2*keys, holders, func(i int) int { return i / keys })
	require.Len(t, c.take(t, New(2, ""), keys), keys)
	require.LessOrEqual(t, c.items-keys*holders, pageItems)
}

func TestMerger_StartsAfterKey(t *testing.T) {
	c := newCluster(4, 100, 1, hashed(4))
	require.Equal(t, c.all[41:], c.take(t, New(4, c.all[40]), 100))
}

func TestMerger_EmptyPageEndsGroupAfterItsBufferedKeys(t *testing.T) {
	page := func(name string) []protocol.Key {
		return []protocol.Key{{KeySummary: statemachine.KeySummary{Key: name}}}
	}
	m := New(2, "")
	m.Reads()
	m.Add(0, page("a"), true)
	m.Add(1, page("c"), true)
	m.Next()
	require.Equal(t, []Read{{0, "a", pageItems}, {1, "c", pageItems}}, m.Reads())
	m.Add(0, page("b"), false)
	m.Add(1, nil, true)
	c := &cluster{groups: [][]string{{"b"}, {"c"}}}
	require.Equal(t, []string{"b", "c"}, c.take(t, m, 3))
	require.Zero(t, c.rounds)
}
