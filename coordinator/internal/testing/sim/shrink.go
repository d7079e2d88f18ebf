package sim

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Shrink uses delta debugging to find plan items that can be omitted while fails
// still returns true. Unless keepGoing stops it early, no remaining item can be
// omitted on its own.
func Shrink(numbers []int, keepGoing func() bool, fails func(without []int) bool) (without []int) {
	kept := numbers
	for size := (len(kept) + 1) / 2; len(kept) > 0; {
		shrunk := false
		for from := 0; from < len(kept); {
			if !keepGoing() {
				return without
			}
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

// minimize shrinks the plan that caused f. It returns the smallest plan found
// that fails the same check, and that failure. setup is called before each run.
func minimize(f *failure, cfg config, keepGoing func() bool, setup func(*simulation)) (*failure, plan) {
	all := randomPlan(f.seed, cfg)
	best := f
	Shrink(all.without(f.without).numbers(), keepGoing, func(without []int) bool {
		sim := newSimulation(f.seed, cfg, slices.Sorted(slices.Values(append(slices.Clone(f.without), without...))))
		setup(sim)
		again := sim.run()
		if again == nil || again.kind != f.kind {
			return false
		}
		best = again
		return true
	})
	return best, all.without(best.without)
}

// FormatRanges formats sorted numbers as in "1-5,7".
func FormatRanges(numbers []int) string {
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

// ParseRanges is the inverse of FormatRanges.
func ParseRanges(text string) ([]int, error) {
	var numbers []int
	if text == "" {
		return nil, nil
	}
	for _, item := range strings.Split(text, ",") {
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
