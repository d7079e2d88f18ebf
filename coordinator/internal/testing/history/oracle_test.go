package history_test

import (
	"errors"
	"flag"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

var seedFlag = flag.Uint64("history.seed", 0, "seed for the random histories; 0 picks one")

// oracle is a brute-force checker. It keeps all keys and resources in one state
// and tries every order.
type oracle struct {
	holders map[claim]coordinator.Access
	last    map[string]token.Token
	fence   map[string]token.Token
	value   map[string]string
}

type claim struct {
	key   string
	token token.Token
}

// compatible reports whether the holders of key may coexist, after a grant with the access newest.
func (o oracle) compatible(key string, newest coordinator.Access) bool {
	count, permits := 0, 0
	modes := map[coordinator.Mode]bool{}
	for c, a := range o.holders {
		if c.key == key {
			count, permits = count+1, permits+a.Permits
			modes[a.Mode] = true
		}
	}
	return count == 1 || len(modes) == 1 && newest != exclusive && permits <= newest.Capacity
}

// linearizable reports whether some order of the remaining records is valid.
func (o oracle) linearizable(remaining []history.Record) bool {
	if len(remaining) == 0 {
		return true
	}
	for i, r := range remaining {
		first := !slices.ContainsFunc(remaining, func(other history.Record) bool { return other.Return < r.Call })
		if !first {
			continue
		}
		rest := slices.Delete(slices.Clone(remaining), i, i+1)
		for _, next := range o.step(r) {
			if next.linearizable(rest) {
				return true
			}
		}
	}
	return false
}

func (o oracle) step(r history.Record) []oracle {
	next := oracle{clone(o.holders), clone(o.last), clone(o.fence), clone(o.value)}
	switch r.Kind {
	case history.End:
		if _, held := o.holders[claim{r.Keys[0], r.Tokens[0]}]; !held {
			return nil
		}
		delete(next.holders, claim{r.Keys[0], r.Tokens[0]})
	case history.Acquire:
		if r.Outcome != history.OK {
			return []oracle{o}
		}
		for i, key := range r.Keys {
			next.holders[claim{key, r.Tokens[i]}], next.last[key] = r.Access[i], r.Tokens[i]
			if !next.compatible(key, r.Access[i]) || r.Tokens[i] <= o.last[key] {
				return nil
			}
		}
	case history.Read:
		if o.value[r.Resource] != r.Value {
			return nil
		}
	case history.Write:
		accepted := r.Token >= o.fence[r.Resource]
		next.fence[r.Resource], next.value[r.Resource] = r.Token, r.Value
		switch {
		case r.Outcome == history.Unknown && accepted:
			return []oracle{o, next}
		case r.Outcome == history.Unknown, r.Outcome == history.Stale && !accepted:
			return []oracle{o}
		case accepted != (r.Outcome == history.OK):
			return nil
		}
	}
	return []oracle{next}
}

func clone[K comparable, V any](m map[K]V) map[K]V {
	c := map[K]V{}
	maps.Copy(c, m)
	return c
}

// randomHistory returns a short history that is either valid or nearly valid.
func randomHistory(random *rand.Rand) []history.Record {
	var records []history.Record
	interval := func() (history.Instant, history.Instant) {
		call := history.Instant(random.IntN(12))
		return call, call + history.Instant(random.IntN(6))
	}
	modes := [][]coordinator.Access{{exclusive}, {exclusive, shared, shared}, {permits(1, 2), permits(1, 2), permits(2, 2), permits(1, 3)}}[random.IntN(3)]
	for t := token.Token(1); len(records) < 6; t++ {
		call, ret := interval()
		if len(modes) > 1 || random.IntN(2) == 0 {
			access := modes[random.IntN(len(modes))]
			keys := []string{"k", "l"}[random.IntN(2):]
			if access != exclusive {
				keys = []string{"l"} // the oracle grants all keys at once, which is exact only for exclusive keys
			}
			r := granted(call, ret, "c", max(1, t-token.Token(random.IntN(4)/3)), keys...)
			r.Access = slices.Repeat([]coordinator.Access{access}, len(keys))
			records = append(records, r)
			for i, key := range keys {
				call := ret + history.Instant(random.IntN(4))
				end := call + history.Instant(random.IntN(4))
				if random.IntN(4) == 0 {
					end = never
				}
				records = append(records, ended(call, end, "c", r.Tokens[i], key))
			}
			continue
		}
		value := []string{"x", "y"}[random.IntN(2)]
		switch random.IntN(4) {
		case 0:
			records = append(records, read(call, ret, value))
		case 1:
			records = append(records, wrote(call, ret, history.Stale, t, value))
		case 2:
			records = append(records, wrote(call, never, history.Unknown, t, value))
		default:
			records = append(records, wrote(call, ret, history.OK, t, value))
		}
	}
	return records
}

func TestCheck_MatchesBruteForce(t *testing.T) {
	seed := *seedFlag
	if seed == 0 {
		seed = rand.Uint64()
	}
	random := rand.New(rand.NewPCG(seed, 0))
	valid, broken := 0, 0
	runs := testutil.ByTier(1000, 2000, 40_000)
	for n := range runs {
		records := randomHistory(random)
		ok := oracle{}.linearizable(records)
		err := history.Check(records, time.Minute)
		if ok {
			valid++
		} else {
			broken++
		}
		if ok != (err == nil) || err != nil && !errors.Is(err, history.ErrViolation) {
			t.Fatalf("history %d with -history.seed %d: oracle returned %v, Check returned %v\n%v", n, seed, ok, err, records)
		}
	}
	require.Greater(t, valid, runs/20, "seed %d", seed)
	require.Greater(t, broken, runs/20, "seed %d", seed)
}
