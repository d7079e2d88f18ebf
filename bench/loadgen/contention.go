package loadgen

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"math"
	"math/rand/v2"
	"slices"
)

// AccountCount is the number of keys of the Accounts pattern.
const AccountCount = 1000

// AccountKey returns the key of an account in the Accounts pattern.
func AccountKey(prefix string, account int) string { return fmt.Sprintf("%s/%03d", prefix, account) }

// accountStride spreads the popular accounts over the sort order, in which most systems lock them.
// If the most popular one came first, they would hold it while they acquire all the others.
// It has no common factor with AccountCount.
const accountStride = 617

// accounts returns a function that draws a worker's next keys, in sorted order. The sequence
// depends only on the plan and the worker, so that all systems get the same requests in a round.
func (p Plan) accounts(worker int) func(int) []string {
	random := rand.New(rand.NewPCG(uint64(crc32.ChecksumIEEE([]byte(p.Prefix))), uint64(worker)))
	// rand.Zipf supports only exponents above 1.
	cumulative := make([]float64, AccountCount)
	total := 0.0
	for rank := range cumulative {
		total += math.Pow(float64(rank+1), -p.Skew)
		cumulative[rank] = total
	}
	return func(int) []string {
		keys := make([]string, 0, p.SetSize)
		for len(keys) < p.SetSize {
			rank, _ := slices.BinarySearch(cumulative, total*random.Float64())
			account := (AccountCount/2 + rank*accountStride) % AccountCount
			key := AccountKey(p.Prefix, account)
			if !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
		slices.Sort(keys)
		return keys
	}
}

// Hold records that a worker held keys, from the return of Acquire to the call of Release.
type Hold struct {
	Worker   int
	Keys     []string
	From, To Instant
}

// CheckExclusion returns an error if two holds of one key overlap. It sorts holds.
func CheckExclusion(holds []Hold) error {
	slices.SortFunc(holds, func(a, b Hold) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
	})
	latest := map[string]Hold{}
	for _, h := range holds {
		for _, key := range h.Keys {
			if previous, ok := latest[key]; ok && h.From < previous.To {
				return fmt.Errorf("workers %d and %d held %s at the same time", previous.Worker, h.Worker, key)
			}
			latest[key] = h
		}
	}
	return nil
}
