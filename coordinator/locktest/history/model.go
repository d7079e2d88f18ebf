package history

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"

	"github.com/palisade-go/palisade/token"
)

type keyState struct {
	holder token.Token // zero if the key is free
	last   token.Token // token of the latest grant
}

// owners is the state of lockModel. Porcupine requires states to be immutable.
type owners map[string]keyState

// lockModel specifies locks. A grant requires a free key and a token higher than
// all earlier ones. An End must carry the holder's token.
var lockModel = porcupine.Model{
	Init: func() any { return owners{} },
	Step: func(state, input, _ any) (bool, any) {
		before, r := state.(owners), input.(Record)
		after := maps.Clone(before)
		for i, key := range r.Keys {
			k, t := before[key], r.Tokens[i]
			switch {
			case r.Kind == End && k.holder == t:
				after[key] = keyState{last: k.last}
			case r.Kind != End && k.holder.IsZero() && t > k.last:
				after[key] = keyState{holder: t, last: t}
			default:
				return false, state
			}
		}
		return true, after
	},
	Equal:             func(a, b any) bool { return maps.Equal(a.(owners), b.(owners)) },
	DescribeOperation: func(input, _ any) string { return input.(Record).describe() },
	DescribeState: func(state any) string {
		var parts []string
		for _, key := range slices.Sorted(maps.Keys(state.(owners))) {
			k := state.(owners)[key]
			parts = append(parts, fmt.Sprintf("%q held by %v, last token %v", key, k.holder, k.last))
		}
		return strings.Join(parts, "; ")
	},
}

type registerState struct {
	fence token.Token
	value string
}

// registerModel specifies a resource that is protected by fencing tokens.
var registerModel = porcupine.NondeterministicModel{
	Init: func() []any { return []any{registerState{}} },
	Step: func(state, input, _ any) []any {
		s, r := state.(registerState), input.(Record)
		written := registerState{r.Token, r.Value}
		switch {
		case r.Kind == Read && s.value == r.Value,
			r.Outcome == Stale && r.Token < s.fence:
			return []any{s}
		case r.Kind == Write && r.Outcome == OK && r.Token >= s.fence:
			return []any{written}
		case r.Outcome == Unknown && r.Token >= s.fence:
			return []any{s, written} // the write may or may not have taken effect
		case r.Outcome == Unknown:
			return []any{s}
		}
		return nil
	},
	DescribeOperation: func(input, _ any) string { return input.(Record).describe() },
	DescribeState: func(state any) string {
		s := state.(registerState)
		return fmt.Sprintf("value %q, highest token %v", s.value, s.fence)
	},
}

// span is the period during which a request may have blocked a key. It lasts from
// the call until the lease ends. For a failed request it never ends, because
// cancellation completes in the background at an unknown time.
type span struct {
	request  int // index into the records
	from, to Instant
}

// checkLocked finds TryAcquire calls that returned ErrLocked although no other
// request could have blocked any of their keys.
func checkLocked(records []Record) (errs []error) {
	spans, start := map[string][]span{}, firstCall(records)
	ends := map[grant]Instant{}
	for _, r := range records {
		if r.Kind == End {
			ends[grant{r.Keys[0], r.Tokens[0]}] = r.Return
		}
	}
	for n, r := range records {
		// A single-key Try that returned ErrLocked never held anything. A multi-key Try
		// may have held keys in other groups before it reached the locked one.
		if r.Kind != Acquire && (r.Kind != Try || r.Outcome == Locked && len(r.Keys) == 1) {
			continue
		}
		for i, key := range r.Keys {
			s := span{n, r.Call, Never}
			if r.Outcome == OK {
				if end, ended := ends[grant{key, r.Tokens[i]}]; ended {
					s.to = end
				}
			}
			spans[key] = append(spans[key], s)
		}
	}
	for n, r := range records {
		if r.Outcome != Locked {
			continue
		}
		conflicts := func(s span) bool { return s.request != n && s.from <= r.Return && s.to >= r.Call }
		if !slices.ContainsFunc(r.Keys, func(key string) bool { return slices.ContainsFunc(spans[key], conflicts) }) {
			errs = append(errs, fmt.Errorf("%w: ErrLocked without a conflicting request:\n  %s", ErrViolation, r.format(start)))
		}
	}
	return errs
}

// grant identifies one key of one lease.
type grant struct {
	key   string
	token token.Token
}
