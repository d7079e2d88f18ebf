package history_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

const never = history.Never

func granted(call, ret history.Instant, client string, t token.Token, keys ...string) history.Record {
	r := history.Record{Kind: history.Acquire, Outcome: history.OK, Client: client, Keys: keys, Call: call, Return: ret}
	for range keys {
		r.Tokens = append(r.Tokens, t)
	}
	return r
}

func ended(call, ret history.Instant, client string, t token.Token, key string) history.Record {
	r := history.Record{Kind: history.End, Outcome: history.OK, Client: client, Keys: []string{key}, Tokens: []token.Token{t}, Call: call, Return: ret}
	if ret == never {
		r.Outcome = history.Unknown
	}
	return r
}

func locked(call, ret history.Instant, keys ...string) history.Record {
	return history.Record{Kind: history.Try, Outcome: history.Locked, Client: "t", Keys: keys, Call: call, Return: ret}
}

func wrote(call, ret history.Instant, o history.Outcome, t token.Token, value string) history.Record {
	return history.Record{Kind: history.Write, Outcome: o, Client: "w", Resource: "r", Token: t, Value: value, Call: call, Return: ret}
}

func read(call, ret history.Instant, value string) history.Record {
	return history.Record{Kind: history.Read, Outcome: history.OK, Client: "r", Resource: "r", Value: value, Call: call, Return: ret}
}

func TestCheck_DetectsViolations(t *testing.T) {
	for name, row := range map[string]struct {
		records []history.Record
		broken  bool
	}{
		"empty": {},
		"sequential holders": {records: []history.Record{
			granted(1, 2, "a", 1, "k"), ended(3, 4, "a", 1, "k"), granted(5, 6, "b", 2, "k"), ended(7, 8, "b", 2, "k"),
		}},
		"grant during release": {records: []history.Record{
			granted(1, 2, "a", 1, "k"), granted(1, 9, "b", 2, "k"), ended(5, 20, "a", 1, "k"), ended(30, 31, "b", 2, "k"),
		}},
		"two holders": {broken: true, records: []history.Record{
			granted(1, 2, "a", 1, "k"), granted(3, 4, "b", 2, "k"), ended(5, 6, "a", 1, "k"), ended(5, 6, "b", 2, "k"),
		}},
		"held after the next grant": {broken: true, records: []history.Record{
			granted(1, 2, "a", 1, "k"), granted(3, 4, "b", 2, "k"), ended(5, never, "a", 1, "k"), ended(6, never, "b", 2, "k"),
		}},
		"expired holder": {records: []history.Record{
			granted(1, 2, "a", 1, "k"), ended(3, never, "a", 1, "k"), granted(3, 9, "b", 2, "k"), ended(10, never, "b", 2, "k"),
		}},
		"grant without end": {broken: true, records: []history.Record{
			granted(1, 2, "a", 1, "k"), granted(3, 4, "b", 2, "k"), ended(9, 9, "b", 2, "k"),
		}},
		"repeated token": {broken: true, records: []history.Record{
			granted(1, 2, "a", 5, "k"), ended(3, 4, "a", 5, "k"), granted(5, 6, "b", 5, "k"), ended(7, 8, "b", 5, "k"),
		}},
		"decreasing token": {broken: true, records: []history.Record{
			granted(1, 2, "a", 6, "k"), ended(3, 4, "a", 6, "k"), granted(5, 6, "b", 5, "k"), ended(7, 8, "b", 5, "k"),
		}},
		"tokens are per key": {records: []history.Record{
			granted(1, 2, "a", 6, "k"), granted(3, 4, "a", 2, "l"), ended(5, 6, "a", 6, "k"), ended(5, 6, "a", 2, "l"),
		}},
		"set held together": {records: []history.Record{
			granted(1, 2, "a", 1, "k"), granted(1, 6, "b", 2, "k", "l"), ended(3, 4, "a", 1, "k"),
			ended(7, 8, "b", 2, "k"), ended(7, 8, "b", 2, "l"),
		}},
		"set with a key that was never free": {broken: true, records: []history.Record{
			granted(1, 2, "a", 1, "k"), granted(1, 6, "b", 2, "k", "l"), ended(9, 10, "a", 1, "k"),
			ended(11, 12, "b", 2, "k"), ended(11, 12, "b", 2, "l"),
		}},
		"set with keys free at different times": {broken: true, records: []history.Record{
			granted(1, 2, "a", 1, "k"), ended(3, 4, "a", 1, "k"), // k is free between 4 and 7
			granted(1, 2, "b", 1, "l"), ended(9, 10, "b", 1, "l"), // l is free from 9 on
			granted(7, 8, "a", 3, "k"), ended(20, 21, "a", 3, "k"),
			granted(1, 15, "c", 2, "k", "l"), ended(16, 17, "c", 2, "k"), ended(16, 17, "c", 2, "l"),
		}},
		"locked by holder": {records: []history.Record{granted(1, 2, "a", 1, "k"), locked(3, 4, "k"), ended(5, 6, "a", 1, "k")}},
		"locked by pending cancellation": {records: []history.Record{
			{Kind: history.Acquire, Outcome: history.Failed, Client: "a", Keys: []string{"k"}, Call: 1, Return: 2}, locked(30, 31, "j", "k"),
		}},
		"locked after release":      {broken: true, records: []history.Record{granted(1, 2, "a", 1, "k"), ended(3, 4, "a", 1, "k"), locked(5, 6, "k")}},
		"locked by a different key": {broken: true, records: []history.Record{granted(1, 2, "a", 1, "l"), locked(3, 4, "k"), ended(5, 6, "a", 1, "l")}},
		"locked by a failed try":    {broken: true, records: []history.Record{locked(1, 9, "k"), locked(2, 8, "k")}},
		"locked by a partial multi-key try": {records: []history.Record{
			granted(1, 2, "a", 1, "l"), locked(3, 8, "k", "l"), locked(4, 5, "k"), locked(10, 11, "k"), ended(20, 21, "a", 1, "l"),
		}},
		"multi-key try locked by itself": {broken: true, records: []history.Record{locked(1, 9, "k", "l")}},
		"writes in token order":          {records: []history.Record{wrote(1, 2, history.OK, 1, "x"), wrote(3, 4, history.OK, 2, "y"), read(5, 6, "y")}},
		"equal token accepted":           {records: []history.Record{wrote(1, 2, history.OK, 1, "x"), wrote(3, 4, history.OK, 1, "y"), read(5, 6, "y")}},
		"stale write accepted":           {broken: true, records: []history.Record{wrote(1, 2, history.OK, 2, "x"), wrote(3, 4, history.OK, 1, "y")}},
		"valid write rejected":           {broken: true, records: []history.Record{wrote(1, 2, history.OK, 2, "x"), wrote(3, 4, history.Stale, 2, "y")}},
		"stale write rejected":           {records: []history.Record{wrote(1, 2, history.OK, 2, "x"), wrote(3, 4, history.Stale, 1, "y"), read(5, 6, "x")}},
		"rejected write visible":         {broken: true, records: []history.Record{wrote(1, 2, history.OK, 2, "x"), wrote(3, 4, history.Stale, 1, "y"), read(5, 6, "y")}},
		"accepted write lost":            {broken: true, records: []history.Record{wrote(1, 2, history.OK, 1, "x"), wrote(3, 4, history.OK, 2, "y"), read(5, 6, "x")}},
		"unknown write visible later":    {records: []history.Record{wrote(1, never, history.Unknown, 1, "x"), read(2, 3, ""), read(4, 5, "x")}},
		"unknown write never visible":    {records: []history.Record{wrote(1, never, history.Unknown, 1, "x"), wrote(2, 3, history.OK, 2, "y"), read(4, 5, "y")}},
		"unknown stale write visible": {broken: true, records: []history.Record{
			wrote(1, 2, history.OK, 2, "y"), wrote(3, never, history.Unknown, 1, "x"), read(4, 5, "y"), read(6, 7, "x"),
		}},
		"non-monotonic reads": {broken: true, records: []history.Record{
			wrote(1, 9, history.OK, 1, "x"), read(2, 3, "x"), read(4, 5, ""),
		}},
	} {
		t.Run(name, func(t *testing.T) {
			err := history.Check(row.records, time.Minute)
			if !row.broken {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, history.ErrViolation)
			require.NotErrorIs(t, err, history.ErrUndecided)
		})
	}
}

var exclusive, shared = coordinator.Access{}, coordinator.Access{Mode: coordinator.ModeShared}

func permits(n, capacity int) coordinator.Access {
	return coordinator.Access{Mode: coordinator.ModeSemaphore, Permits: n, Capacity: capacity}
}

// held returns the grant and the Ends of a lease on "k", and on "l" if there is a second access.
func held(from, to history.Instant, t token.Token, access ...coordinator.Access) []history.Record {
	records := []history.Record{granted(from, from, "c", t, []string{"k", "l"}[:len(access)]...)}
	records[0].Access = access
	for _, key := range records[0].Keys {
		records = append(records, ended(to, to, "c", t, key))
	}
	return records
}

// Each row has a valid history and a change that makes it invalid.
func TestCheck_LockFeatures(t *testing.T) {
	type records = []history.Record
	join := slices.Concat[records]
	with := func(h records, change func(records)) records { change(h); return h }
	sequential := func() records { return join(held(10, 11, 1, exclusive), held(20, 21, 2, exclusive)) }
	revoked := func() records {
		revoke := history.Record{Kind: history.Revoke, Outcome: history.OK, Keys: []string{"l"}, Tokens: []token.Token{1}, Call: 2, Return: 3}
		return with(append(held(1, 13, 1, exclusive, exclusive), revoke), func(h records) { h[0].TTL, h[1].Revoked = 10, true })
	}
	// The revocation names the other key of the first lease.
	delayEnded := func() records {
		revoke := history.Record{Kind: history.Revoke, Outcome: history.OK, Keys: []string{"l"}, Tokens: []token.Token{1}, Call: 2, Return: 3, EndDelay: true}
		return with(join(held(1, 13, 1, exclusive, exclusive), held(20, 21, 2, exclusive), records{revoke}), func(h records) { h[0].MinHold = 100 })
	}
	fenced := func() records {
		h := records{wrote(1, 2, history.OK, 5, "x"), read(3, 4, "x"), read(5, 6, "x"), read(7, 8, "x")}
		h[1].Token, h[2].Token, h[3].Token, h[3].Outcome = 7, 6, 4, history.Stale
		return h
	}
	readers := func() records { return join(held(1, 9, 1, shared), held(2, 3, 2, shared), held(10, 11, 3, exclusive)) }
	semaphore := func() records {
		return join(held(1, 9, 1, permits(1, 3)), held(2, 3, 2, permits(3, 4)), held(4, 5, 3, permits(2, 3)), held(10, 11, 4, permits(5, 5)))
	}
	behindWaiter := func() records {
		h := join(held(1, 9, 1, permits(1, 3)), held(10, 11, 2, permits(4, 4)), records{locked(4, 5, "k")})
		h[2].Call = 2
		h[4].Access = []coordinator.Access{permits(3, 8)}
		return h
	}
	for name, row := range map[string]struct {
		valid   records
		corrupt func(records)
		want    string
	}{
		"writer during a read":       {readers(), func(h records) { h[4].Call, h[4].Return = 7, 8 }, "held by 1,"},
		"reader during a write":      {readers(), func(h records) { h[0].Access = nil }, "held by 1,"},
		"readers out of token order": {readers(), func(h records) { h[0].Call, h[0].Return = 3, 3 }, "lower token"},
		"too many permits":           {semaphore(), func(h records) { h[3].Call, h[3].Return = 6, 6 }, "held by 1 and 2,"},
		"beyond its own capacity":    {semaphore(), func(h records) { h[4].Access[0].Capacity = 2 }, "2 of 2 permits"},
		"reader on a semaphore":      {semaphore(), func(h records) { h[2].Access[0] = shared }, "shared"},
		"mixed request": { // gets "k" before the other reader, but returns after it
			with(join(held(5, 9, 1, shared, exclusive), held(2, 3, 2, shared)), func(h records) { h[0].Call = 1 }),
			func(h records) { slices.Reverse(h[0].Access) }, `key "k"`,
		},
		"short minimum hold": {
			with(sequential(), func(h records) { h[0].MinHold = 10 }), func(h records) { h[0].MinHold++ }, "minimum hold 11ns",
		},
		"minimum hold counted from the call": {
			with(join(sequential(), held(30, 31, 3, exclusive)), func(h records) { h[2].Call, h[2].MinHold = 0, 19 }),
			func(h records) { h[2].MinHold++ }, "minimum hold 20ns",
		},
		"short lock-delay": {
			with(sequential(), func(h records) { h[0].LockDelay, h[1].Unclean = 9, true }), func(h records) { h[0].LockDelay++ }, "lock-delay 10ns",
		},
		"lock-delay of a reader": {
			with(readers(), func(h records) { h[2].LockDelay = 8 }), func(h records) { h[3].Unclean = true }, "held by 2,",
		},
		"locked without a minimum hold": {
			with(append(sequential(), locked(15, 16, "k")), func(h records) { h[0].MinHold = 1 }), func(h records) { h[0].MinHold = 0 }, "ErrLocked",
		},
		"clean release delayed": {
			with(append(sequential(), locked(15, 16, "k")), func(h records) { h[0].LockDelay, h[1].Unclean = 9, true }),
			func(h records) { h[1].Unclean = false }, "ErrLocked",
		},
		"reader locked out by a reader": {
			append(readers(), locked(4, 5, "k")), func(h records) { h[6].Access = h[0].Access }, "ErrLocked",
		},
		"delay ended without the option": {delayEnded(), func(h records) { h[5].EndDelay = false }, "held by 1,"},
		"delay ended before Revoke":      {delayEnded(), func(h records) { h[5].Call, h[5].Return = 30, 31 }, "held by 1,"},
		"lease ended with its delay":     {delayEnded(), func(h records) { h[3].Call, h[3].Return = 10, 11 }, "held by 1,"},
		"renewed after Revoke":           {revoked(), func(h records) { h[0].TTL-- }, "after Revoke"},
		"wrong lease revoked":            {revoked(), func(h records) { h[3].Tokens[0]++ }, "without a Revoke"},
		"revoked by a failed call":       {revoked(), func(h records) { h[3].Outcome = history.Failed }, "without a Revoke"},
		"revoked before Revoke":          {revoked(), func(h records) { h[3].Call, h[3].Return = 14, 15 }, "without a Revoke"},
		"locked with free permits": {
			with(append(semaphore(), locked(4, 5, "k")), func(h records) { h[8].Access = h[0].Access }),
			func(h records) { h[8].Call, h[8].Return = 6, 7 }, "ErrLocked",
		},
		"locked behind a request that fits": {behindWaiter(), func(h records) { h[2].Access[0].Capacity = 5 }, "ErrLocked"},
		"locked behind a try":               {behindWaiter(), func(h records) { h[2].Kind = history.Try }, "ErrLocked"},
		"locked after the waiter's grant": {
			with(behindWaiter(), func(h records) { h[1].Return, h[3].Call, h[3].Return = 20, 20, 20 }),
			func(h records) { h[4].Call, h[4].Return = 12, 13 }, "ErrLocked",
		},
		"lost reader replaced by a writer": {
			with(append(readers(), locked(5, 6, "k")), func(h records) { h[1].Call, h[1].Return = 1, never }),
			func(h records) { h[2].Access = nil }, "ErrLocked",
		},
		"stale read accepted":   {fenced(), func(h records) { h[3].Outcome = history.OK }, `resource "r"`},
		"read raises the fence": {fenced(), func(h records) { h[2].Outcome = history.Stale }, `resource "r"`},
	} {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, history.Check(row.valid, time.Minute))
			err := history.Check(with(row.valid, row.corrupt), time.Minute)
			require.ErrorIs(t, err, history.ErrViolation)
			require.ErrorContains(t, err, row.want)
		})
	}
}

// Each row has a cause of ErrLocked, a time at which it may block the key, and one at which it
// cannot.
func TestCheck_EveryCauseOfErrLockedEnds(t *testing.T) {
	type records = []history.Record
	const hour = history.Instant(time.Hour)
	lease := func(change func(request, end *history.Record)) records {
		h := held(1, 2, 1, exclusive)
		change(&h[0], &h[1])
		return h
	}
	failed := func(o history.Outcome, ttl time.Duration, keys ...string) history.Record {
		r := history.Record{Kind: history.Try, Outcome: o, Process: "p", Keys: keys, TTL: ttl, Call: 1, Return: 2}
		if o == history.Unknown {
			r.Return, r.GaveUp = never, 2
		}
		return r
	}
	timedOut := failed(history.Unknown, 0, "k")
	answered := func(key string) records {
		answer := granted(30, 31, "p", 25, key)
		return records{timedOut, answer, ended(32, 33, "p", 25, key)}
	}

	// Another process holds the key briefly at these times.
	var others records
	for _, at := range []history.Instant{20, 40, 60, 80, hour} {
		others = append(others, held(at, at+1, token.Token(at), exclusive)...)
	}
	for name, row := range map[string]struct {
		cause         records
		blocked, free history.Instant
	}{
		"minimum hold":                  {lease(func(r, _ *history.Record) { r.MinHold = 1 }), 19, 22},
		"lock-delay":                    {lease(func(r, end *history.Record) { r.LockDelay, end.Unclean = 1, true }), 19, 22},
		"unconfirmed release":           {lease(func(_, end *history.Record) { end.Return = never }), 19, 22},
		"refused request":               {records{failed(history.Failed, 30, "k")}, 19, 22},
		"partial try":                   {records{failed(history.Locked, 25, "k", "l"), granted(0, 0, "c", 1, "l")}, 59, 62},
		"later grant to the process":    {answered("k"), 29, 34},
		"later answer from the group":   {answered("{k}2"), 39, 42},
		"crashed process":               {records{failed(history.Unknown, 25, "k")}, 59, 62},
		"late request of a dead caller": {records{failed(history.Unknown, 25, "k")}, 90, hour + 2},
	} {
		t.Run(name, func(t *testing.T) {
			lockedAt := func(at history.Instant) error {
				return history.Check(slices.Concat(row.cause, others, records{locked(at, at, "k")}), time.Minute)
			}
			require.NoError(t, lockedAt(row.blocked))
			require.ErrorContains(t, lockedAt(row.free), "ErrLocked without")
		})
	}
}

// A search would try all subsets of the concurrent readers before it found the violation.
func TestCheck_LongHistoryNeedsNoSearch(t *testing.T) {
	var records []history.Record
	n := history.Instant(testutil.ByTier(2000, 2000, 200_000))
	for i := range n {
		records = append(append(records, held(i, i+50, token.Token(i+1), shared)...), locked(i, i, "k"))
		records[3*i+1].Return += 50
	}
	require.NoError(t, history.Check(records, time.Nanosecond))
	require.ErrorIs(t, history.Check(append(records, held(n, n, token.Token(n+1), exclusive)...), time.Nanosecond), history.ErrViolation)
}

func TestCheck_RejectsInvalidRecords(t *testing.T) {
	for want, r := range map[string]history.Record{
		"Return precedes Call":  granted(5, 4, "a", 1, "k"),
		"no key":                granted(1, 2, "a", 1),
		"one token per key":     {Kind: history.Acquire, Outcome: history.OK, Keys: []string{"k"}},
		"unknown outcome":       wrote(1, 2, history.Unknown, 1, "x"),
		"invalid outcome":       {Kind: history.Acquire, Outcome: history.Locked, Keys: []string{"k"}},
		"one key and one token": {Kind: history.End, Keys: []string{"k", "l"}},
		"invalid resource":      {Kind: history.Write, Outcome: history.OK, Token: 1},
		"token or outcome":      {Kind: history.Write, Outcome: history.OK, Resource: "r"},
		"resource or outcome":   {Kind: history.Read, Resource: "r", Outcome: history.Unknown, Return: never},
		"one Access per key":    {Kind: history.Try, Keys: []string{"k"}, Access: make([]coordinator.Access, 2)},
		"unknown kind":          {Kind: "guess"},
	} {
		err := history.Check([]history.Record{r}, time.Minute)
		require.ErrorIs(t, err, history.ErrInvalid, want)
		require.ErrorContains(t, err, want)
	}
	require.ErrorIs(t, history.Check(nil, 0), history.ErrInvalid)
}

func TestCheck_UndecidedOnTimeout(t *testing.T) {
	var records []history.Record
	for i := range 400 { // concurrent writes, none of which matches the read
		records = append(records, wrote(1, 1000, history.OK, 1, strings.Repeat("x", i)))
	}
	err := history.Check(append(records, read(1001, 1002, "never written")), time.Millisecond)
	require.ErrorIs(t, err, history.ErrUndecided)
	require.NotErrorIs(t, err, history.ErrViolation)
	require.ErrorContains(t, err, `resource "r"`)
	require.ErrorContains(t, err, "401 operations")
}

func TestVisualize_ShowsOnePartition(t *testing.T) {
	var page strings.Builder
	records := []history.Record{granted(1, 2, "a", 1, "k"), ended(3, 4, "a", 1, "k"), wrote(1, 2, history.OK, 2, "x")}
	require.NoError(t, history.Visualize(&page, records, "k", time.Minute))
	require.Contains(t, page.String(), "held by 1, last token 1")
	require.NotContains(t, page.String(), "write")
	require.ErrorIs(t, history.Visualize(&page, records, "other", time.Minute), history.ErrInvalid)
}

// at adds a large offset, to check that errors show relative times.
func at(ms int) history.Instant {
	return history.Instant(90*time.Hour + time.Duration(ms)*time.Millisecond)
}

func TestCheck_ErrorShowsOnlyNearbyOperations(t *testing.T) {
	var records []history.Record
	for i := range 300 {
		n := token.Token(i + 1)
		records = append(records,
			granted(at(10*i), at(10*i+1), "a", n, "k"), ended(at(10*i+2), at(10*i+3), "a", n, "k"),
			wrote(at(10*i), at(10*i+1), history.OK, n, "x"), read(at(10*i+2), at(10*i+3), "x"))
	}
	for i := range 7 { // requests that stay queued until the end
		n := token.Token(1000 + i)
		ret := 5000 + 10*i
		records = append(records, granted(at(1000+i), at(ret), "waiter", n, "k"), ended(at(ret+1), at(ret+2), "waiter", n, "k"))
	}
	slices.Reverse(records)
	require.NoError(t, history.Check(records, time.Minute))

	for i, r := range records {
		switch {
		case r.Kind == history.End && r.Tokens[0] == 150:
			records[i].Call, records[i].Return, records[i].Outcome = at(1502), never, history.Unknown
		case r.Kind == history.Read && r.Call == at(1502):
			records[i].Value = "y"
		}
	}
	err := history.Check(records, time.Minute)
	require.ErrorIs(t, err, history.ErrViolation)
	require.Equal(t, `history: guarantee violated: resource "r": linearized 301 of 600 operations, ending with
  [1.452000, 1.453000] r: read "r" "x": done
  [1.460000, 1.461000] w: write "r" 147 "x": done
  [1.462000, 1.463000] r: read "r" "x": done
  [1.470000, 1.471000] w: write "r" 148 "x": done
  [1.472000, 1.473000] r: read "r" "x": done
  [1.480000, 1.481000] w: write "r" 149 "x": done
  [1.482000, 1.483000] r: read "r" "x": done
  [1.490000, 1.491000] w: write "r" 150 "x": done
  [1.492000, 1.493000] r: read "r" "x": done
  [1.500000, 1.501000] w: write "r" 151 "x": done
state: {value "x", highest token 151}
cannot continue with:
  [1.502000, 1.503000] r: read "r" "y": done
use Visualize to see the full history
history: guarantee violated: key "k": linearized 299 of 614 operations, ending with
  [1.442000, 1.443000] a: end ["k"] [145]: done
  [1.450000, 1.451000] a: acquire ["k"] [146]: done
  [1.452000, 1.453000] a: end ["k"] [146]: done
  [1.460000, 1.461000] a: acquire ["k"] [147]: done
  [1.462000, 1.463000] a: end ["k"] [147]: done
  [1.470000, 1.471000] a: acquire ["k"] [148]: done
  [1.472000, 1.473000] a: end ["k"] [148]: done
  [1.480000, 1.481000] a: acquire ["k"] [149]: done
  [1.482000, 1.483000] a: end ["k"] [149]: done
  [1.490000, 1.491000] a: acquire ["k"] [150]: done
state: "k" held by 150, last token 150
cannot continue with:
  [1.500000, 1.501000] a: acquire ["k"] [151]: done
  [1.000000, 5.000000] waiter: acquire ["k"] [1000]: done
  [1.001000, 5.010000] waiter: acquire ["k"] [1001]: done
  [1.002000, 5.020000] waiter: acquire ["k"] [1002]: done
  [1.003000, 5.030000] waiter: acquire ["k"] [1003]: done
  and 3 more
the current lease ended later:
  [1.502000, …] a: end ["k"] [150]: unknown
use Visualize to see the full history`, err.Error())
}

func TestCheck_ErrorIsDeterministic(t *testing.T) {
	records := []history.Record{read(at(2), at(3), "never written")}
	for i := range 4 { // the writes can come in any order
		records = append(records, wrote(at(0), at(1), history.OK, 1, strings.Repeat("x", i)))
	}
	first := history.Check(records, time.Minute)
	require.ErrorIs(t, first, history.ErrViolation)
	for range 10 {
		require.Equal(t, first.Error(), history.Check(records, time.Minute).Error())
	}
}

func TestCheck_ErrorAtFirstOperation(t *testing.T) {
	err := history.Check([]history.Record{read(at(0), at(1), "z"), read(at(2), at(3), ""), locked(at(9000), at(9001), "k")}, time.Minute)
	require.ErrorIs(t, err, history.ErrViolation)
	require.Equal(t, `history: guarantee violated: ErrLocked without a conflicting request:
  [9.000000, 9.001000] t: try ["k"] []: busy
history: guarantee violated: resource "r": linearized 0 of 2 operations
cannot start with:
  [0.000000, 0.001000] r: read "r" "z": done
use Visualize to see the full history`, err.Error())
}

// A lease is detached at 3 for 10, and the key is granted again at 20.
func TestCheck_DetachedLock(t *testing.T) {
	call := func(kind history.Kind, o history.Outcome, at history.Instant, d time.Duration) history.Record {
		r := history.Record{Kind: kind, Outcome: o, Keys: []string{"k"}, Tokens: []token.Token{1}, Call: at, Return: at + 1, Duration: d}
		if o == history.Unknown {
			r.Return = never
		}
		return r
	}
	long := call(history.Detach, history.OK, 10, 11)
	for name, tt := range map[string]struct {
		records []history.Record
		want    error
	}{
		"expired":                {[]history.Record{call(history.Detach, history.OK, 10, 10), locked(17, 18, "k")}, nil},
		"ended early":            {[]history.Record{long}, history.ErrViolation},
		"shortened":              {[]history.Record{long, call(history.Detach, history.OK, 12, 1)}, history.ErrViolation},
		"extension unconfirmed":  {[]history.Record{call(history.Detach, history.Unknown, 10, 11)}, nil},
		"release unconfirmed":    {[]history.Record{long, call(history.Release, history.Unknown, 12, 0)}, nil},
		"release refused":        {[]history.Record{long, call(history.Release, history.Failed, 12, 0)}, history.ErrViolation},
		"locked after a release": {[]history.Record{call(history.Release, history.OK, 12, 0), locked(17, 18, "k")}, history.ErrViolation},
		"stale handle accepted":  {[]history.Record{call(history.Release, history.OK, 21, 0)}, history.ErrViolation},
	} {
		base := []history.Record{granted(1, 2, "a", 1, "k"), ended(3, 4, "a", 1, "k"), call(history.Detach, history.OK, 3, 10), granted(19, 20, "b", 2, "k")}
		require.ErrorIs(t, history.Check(slices.Concat(base, tt.records), time.Minute), tt.want, name)
	}
}
