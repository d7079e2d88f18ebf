package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

func TestShareOf(t *testing.T) {
	const (
		fails  = -1
		recipe = 0 // the holder has published no count
	)
	for name, test := range map[string]struct{ counts, shares []int }{
		"alone":                          {[]int{64}, []int{64}},
		"the oldest get the remainder":   {[]int{8, 8, 8}, []int{3, 3, 2}},
		"more processes than partitions": {[]int{2, 2, 2}, []int{1, 1, 0}},
		"a later count fails":            {[]int{8, 8, 9}, []int{4, 4, fails}},
		"behind another count":           {[]int{8, 9, 8}, []int{8, fails, 0}},
		"after the oldest has left":      {[]int{9, 8}, []int{9, fails}},
		"beside a holder with no count":  {[]int{recipe, 8}, []int{0, 4}},
		"no count hides no other count":  {[]int{recipe, 8, 9}, []int{0, 4, fails}},
	} {
		t.Run(name, func(t *testing.T) {
			roster := make([]coordinator.Holder, len(test.counts))
			for i, count := range test.counts {
				roster[i].Token = token.Token(i + 1)
				if count != recipe {
					roster[i].Metadata = formatMetadata(count, "")
				}
			}
			for i, count := range test.counts {
				if count == recipe {
					continue
				}
				share, err := shareOf(roster, roster[i].Token, count)
				if test.shares[i] == fails {
					require.ErrorIs(t, err, ErrCountMismatch, "process %d", i)
					continue
				}
				require.NoError(t, err, "process %d", i)
				require.Equal(t, test.shares[i], share, "process %d", i)
			}
		})
	}
}

func TestMetadata_Format(t *testing.T) {
	require.Equal(t, "count=64 a b", formatMetadata(64, "a b"))
	for metadata, want := range map[string]struct {
		count int
		value string
	}{
		"count=64 a b": {64, "a b"},
		"count=64 ":    {64, ""},
		"":             {0, ""},
		"7 dwarfs":     {0, "7 dwarfs"},
		"count=many a": {0, "count=many a"},
	} {
		count, value := parseMetadata(metadata)
		require.Equal(t, want.count, count, metadata)
		require.Equal(t, want.value, value, metadata)
	}
}
