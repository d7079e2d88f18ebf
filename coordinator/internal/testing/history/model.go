package history

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/anishathalye/porcupine"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// keyState is the state of lockModel. Porcupine requires states to be immutable.
type keyState struct {
	holders []holder    // in token order
	last    token.Token // token of the latest grant
}

type holder struct {
	token token.Token
	coordinator.Access
}

// allows reports whether a request is compatible with all holders.
func (k keyState) allows(a coordinator.Access) bool {
	free := a.Capacity
	for _, h := range k.holders {
		if a.Mode == coordinator.ModeExclusive || h.Mode != a.Mode {
			return false
		}
		free -= h.Permits
	}
	return a.Permits <= free
}

// step applies a single-key record. A grant must be compatible with the holders and have a
// token higher than all earlier ones. An End must carry a holder's token.
func (k keyState) step(r Record) (bool, keyState) {
	t := r.Tokens[0]
	if r.Kind == End {
		rest := slices.DeleteFunc(slices.Clone(k.holders), func(h holder) bool { return h.token == t })
		return len(rest) < len(k.holders), keyState{rest, k.last}
	}
	return t > k.last && k.allows(r.access(0)), keyState{append(slices.Clip(k.holders), holder{t, r.access(0)}), t}
}

// lockModel specifies one key.
func lockModel(key string) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return keyState{} },
		Step: func(state, input, _ any) (bool, any) { return state.(keyState).step(input.(Record)) },
		Equal: func(a, b any) bool {
			return a.(keyState).last == b.(keyState).last && slices.Equal(a.(keyState).holders, b.(keyState).holders)
		},
		DescribeOperation: func(input, _ any) string { return input.(Record).describe() },
		DescribeState: func(state any) string {
			var tokens []string
			for _, h := range state.(keyState).holders {
				tokens = append(tokens, h.token.String())
			}
			return fmt.Sprintf("%q held by %s, last token %v", key, cmp.Or(strings.Join(tokens, " and "), "no lease"), state.(keyState).last)
		},
	}
}

// linearizeKey orders the grants and Ends of one key and returns their indexes. The order
// is incomplete if the history is invalid. It modifies each End to include the minimum
// hold and lock-delay of its lease.
//
// No search is needed: tokens fix the order of the grants, and placing every operation as
// early as possible never prevents a later one.
func (x leaseIndex) linearizeKey(records []Record) (order []int) {
	var grants, pending []int // pending has the Ends of the holders, sorted by Call
	ends := map[token.Token]int{}
	for n, r := range records {
		if r.Kind == End {
			ends[r.Tokens[0]] = n
		} else {
			grants = append(grants, n)
		}
	}
	slices.SortStableFunc(grants, func(a, b int) int { return cmp.Compare(records[a].Tokens[0], records[b].Tokens[0]) })

	// deadlines[i] is the time by which grants[i] must happen for all later grants to be in time.
	deadlines := append(make([]Instant, len(grants)), Never)
	for i, n := range slices.Backward(grants) {
		deadlines[i] = min(deadlines[i+1], records[n].Return)
		if end, ok := ends[records[n].Tokens[0]]; ok {
			deadlines[i] = min(deadlines[i], records[end].Return)
		}
	}

	state, now := keyState{}, firstCall(records)
	place := func(n int, deadline Instant) bool {
		ok, next := state.step(records[n])
		if !ok || records[n].Call > deadline {
			return false
		}
		state, now, order = next, max(now, records[n].Call), append(order, n)
		return true
	}
	for i, n := range grants {
		g := records[n]
		for len(pending) > 0 && (records[pending[0]].Call <= max(now, g.Call) || !state.allows(g.access(0))) {
			if !place(pending[0], deadlines[i]) {
				return order
			}
			pending = pending[1:]
		}
		if !place(n, deadlines[i]) {
			return order
		}
		if end, ok := ends[g.Tokens[0]]; ok {
			records[end] = x.withDelays(records[end], g, now)
			at := sort.Search(len(pending), func(j int) bool { return records[pending[j]].Call > records[end].Call })
			pending = slices.Insert(pending, at, end)
		}
	}
	return append(order, pending...)
}

// withDelays returns end with the period in which the key becomes available, for a request
// that was granted no earlier than grantedAt. Outages can prolong a delay without bound.
func (x leaseIndex) withDelays(end, request Record, grantedAt Instant) Record {
	leaseEnd := end.Call
	if calls := x.handleCalls[end.grant(0)]; len(calls) > 0 {
		end = withDetached(end, calls)
		if request.LockDelay > 0 { // the lock may have expired during its release
			end.Return = Never
		}
	} else if request.LockDelay > 0 && end.Unclean {
		end.Call, end.Return, end.LockDelay = end.Call+Instant(request.LockDelay), Never, request.LockDelay
	}
	if request.MinHold > 0 {
		end.Call, end.Return, end.MinHold = max(end.Call, grantedAt+Instant(request.MinHold)), Never, request.MinHold
	}
	// An administrator can shorten the delays, but not the lease itself.
	if at, ended := x.delaysEnded[end.grant(0)]; ended {
		end.Call = max(leaseEnd, min(end.Call, at))
	}
	return end
}

// delaysEndedAt returns the earliest time at which an administrator may have ended the delays of a
// granted request, or Never.
func (x leaseIndex) delaysEndedAt(r Record) Instant {
	earliest := Never
	for _, revoke := range x.revokesOf(r) {
		if revoke.EndDelay {
			earliest = min(earliest, revoke.Call)
		}
	}
	return earliest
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
		case r.Kind == Read && r.Outcome == OK && s.value == r.Value && (r.Token.IsZero() || r.Token >= s.fence),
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

// leaseIndex finds the records that refer to a lease.
type leaseIndex struct {
	records     []Record
	start       Instant
	grants      map[string][]claim // by key, in token order
	ends        map[grant]*Record
	revokes     map[grant][]Record // excludes those that had no effect
	handleCalls map[grant][]Record // the Detach and Release records, likewise
	// delaysEnded has the result of delaysEndedAt for each key of a request, unless that is Never.
	delaysEnded map[grant]Instant
}

func indexLeases(records []Record) leaseIndex {
	x := leaseIndex{
		records:     records,
		start:       firstCall(records),
		grants:      map[string][]claim{},
		ends:        map[grant]*Record{},
		revokes:     map[grant][]Record{},
		handleCalls: map[grant][]Record{},
		delaysEnded: map[grant]Instant{},
	}
	for n, r := range records {
		switch {
		case r.isRequest() && r.Outcome == OK:
			for i, key := range r.Keys {
				x.grants[key] = append(x.grants[key], records[n].claim(i))
			}
		case r.Kind == End:
			x.ends[r.grant(0)] = &records[n]
		case r.Kind == Revoke && r.Outcome != Failed:
			x.revokes[r.grant(0)] = append(x.revokes[r.grant(0)], r)
		case (r.Kind == Detach || r.Kind == Release) && r.Outcome != Failed:
			x.handleCalls[r.grant(0)] = append(x.handleCalls[r.grant(0)], r)
		}
	}
	for _, grants := range x.grants {
		slices.SortFunc(grants, func(a, b claim) int { return cmp.Compare(a.token, b.token) })
	}
	for _, r := range records {
		if !r.isRequest() || r.Outcome != OK {
			continue
		}
		if at := x.delaysEndedAt(r); at != Never {
			for i := range r.Keys {
				x.delaysEnded[r.grant(i)] = at
			}
		}
	}
	return x
}

// revokesOf returns the Revoke calls that name any key of a granted request.
func (x leaseIndex) revokesOf(r Record) (revokes []Record) {
	for i := range r.Keys {
		revokes = append(revokes, x.revokes[r.grant(i)]...)
	}
	return revokes
}

func (x leaseIndex) violation(text string, records ...Record) error {
	for _, r := range records {
		text += "\n  " + r.format(x.start)
	}
	return fmt.Errorf("%w: %s", ErrViolation, text)
}

// checkRevoked finds leases that reported a revocation that did not happen, or that stayed
// valid for more than one TTL after a revocation.
func (x leaseIndex) checkRevoked() (errs []error) {
	for _, r := range x.records {
		if !r.isRequest() || r.Outcome != OK || x.ends[r.grant(0)] == nil {
			continue
		}
		end, revokes := *x.ends[r.grant(0)], x.revokesOf(r)
		if end.Revoked && !x.mayBeRevoked(r, end.returned()) {
			errs = append(errs, x.violation("ErrRevoked without a Revoke of the lease:", r, end))
		}
		for _, revoke := range revokes {
			if r.TTL > 0 && end.Call-Instant(r.TTL) > revoke.Return {
				errs = append(errs, x.violation(fmt.Sprintf("lease valid for more than its TTL of %v after Revoke:", r.TTL), r, revoke, end))
			}
		}
	}
	return errs
}

// mayBeRevoked reports whether an administrator may have revoked the granted request r by the given
// time.
func (x leaseIndex) mayBeRevoked(r Record, by Instant) bool {
	return slices.ContainsFunc(x.revokesOf(r), func(call Record) bool { return call.Call <= by })
}
