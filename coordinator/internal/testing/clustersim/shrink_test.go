package clustersim

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// deltaDebug uses delta debugging to find the numbers that can be omitted while fails
// still returns true. No remaining number can be omitted on its own.
func deltaDebug(numbers []int, fails func(without []int) bool) (without []int) {
	kept := numbers
	for size := (len(kept) + 1) / 2; len(kept) > 0; {
		shrunk := false
		for from := 0; from < len(kept); {
			to := min(from+size, len(kept))
			trial := slices.Sorted(slices.Values(append(slices.Clone(without), kept[from:to]...)))
			if fails(trial) {
				without, shrunk = trial, true
				kept = slices.Delete(slices.Clone(kept), from, to)
				continue // the next chunk now starts at from
			}
			from = to
		}
		if size == 1 && !shrunk {
			break
		}
		size = max(size/2, 1)
	}
	return without
}

// formatRanges formats sorted numbers as in "1-5,7".
func formatRanges(numbers []int) string {
	var parts []string
	for i := 0; i < len(numbers); {
		first := i
		for i++; i < len(numbers) && numbers[i] == numbers[i-1]+1; i++ {
		}
		if last := i - 1; last > first {
			parts = append(parts, fmt.Sprintf("%d-%d", numbers[first], numbers[last]))
		} else {
			parts = append(parts, strconv.Itoa(numbers[first]))
		}
	}
	return strings.Join(parts, ",")
}

// parseRanges is the inverse of formatRanges.
func parseRanges(text string) ([]int, error) {
	var numbers []int
	if text == "" {
		return nil, nil
	}
	for item := range strings.SplitSeq(text, ",") {
		from, to, isRange := strings.Cut(item, "-")
		first, err := strconv.Atoi(from)
		if err != nil {
			return nil, fmt.Errorf("invalid number %q: %w", item, err)
		}
		last := first
		if isRange {
			if last, err = strconv.Atoi(to); err != nil {
				return nil, fmt.Errorf("invalid range %q: %w", item, err)
			}
		}
		if last < first {
			return nil, fmt.Errorf("invalid range %q: the smaller number comes first", item)
		}
		for n := first; n <= last; n++ {
			numbers = append(numbers, n)
		}
	}
	return numbers, nil
}

func TestDeltaDebug(t *testing.T) {
	var all []int
	for i := range 200 {
		all = append(all, i+1)
	}
	rest := func(without []int) []int {
		return slices.DeleteFunc(slices.Clone(all), func(n int) bool { return slices.Contains(without, n) })
	}
	t.Run("keeps only required items", func(t *testing.T) {
		for _, needed := range [][]int{{}, {1}, {200}, {17, 18}, {3, 99, 180}, {5, 6, 7, 8, 9, 100}} {
			without := deltaDebug(all, func(without []int) bool {
				require.True(t, slices.IsSorted(without))
				return !slices.ContainsFunc(needed, func(n int) bool { return slices.Contains(without, n) })
			})
			require.Equal(t, needed, append([]int{}, rest(without)...))
		}
	})
	t.Run("all items required", func(t *testing.T) {
		require.Empty(t, deltaDebug(all, func([]int) bool { return false }))
	})
}

func TestRanges_RoundTrip(t *testing.T) {
	for _, numbers := range [][]int{nil, {1}, {1, 2, 3}, {1, 3, 4, 5, 9}} {
		again, err := parseRanges(formatRanges(numbers))
		require.NoError(t, err)
		require.Equal(t, numbers, again)
	}
	require.Equal(t, "1,3-5,9", formatRanges([]int{1, 3, 4, 5, 9}))
	for _, text := range []string{"x", "1-", "1,,2", "5-2"} {
		_, err := parseRanges(text)
		require.Error(t, err, text)
	}
}
