package policy

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	sm "github.com/palisade-go/palisade/statemachine"
)

var billing = &Policy{
	Name: "billing", Lock: []string{"billing/", "{billing}"}, Read: []string{"shared/"},
	MaxTTL: time.Minute, MaxMinHold: time.Hour, MaxWaiters: 10,
}

func TestPolicy_Keys(t *testing.T) {
	for _, tc := range []struct {
		policy     *Policy
		key        string
		lock, read bool
	}{
		{nil, "a", true, true},
		{&Policy{}, "a", false, false},
		{&Policy{Lock: []string{""}}, "a", true, true},
		{&Policy{Read: []string{""}}, "a", false, true},
		{billing, "billing/", true, true},
		{billing, "billing/{tag}/\xff", true, true},
		{billing, "{billing}/1", true, true},
		{billing, "shared/1", false, true},
		{billing, "billing", false, false},
		{billing, "Billing/1", false, false},
		{billing, "other/billing/1", false, false},
		{billing, "other/{billing}", false, false},
		{billing, "{billing/1}", false, false},
	} {
		require.Equal(t, tc.lock, tc.policy.MayLock(tc.key), "%+v locks %q", tc.policy, tc.key)
		require.Equal(t, tc.read, tc.policy.MayRead(tc.key), "%+v reads %q", tc.policy, tc.key)
	}
}

func TestPolicy_Restrict(t *testing.T) {
	// atLimits is allowed as it is.
	atLimits := sm.Acquire{
		Seq: 7, Claims: []sm.Claim{{Key: "billing/1"}}, Wait: true, TTL: 40 * time.Second, MaxWaiters: 10,
		Options: sm.Options{MinHold: time.Hour, LockDelay: 20 * time.Second},
	}
	with := func(change func(*sm.Acquire)) sm.Acquire {
		a := atLimits
		change(&a)
		return a
	}
	withClaim := func(claim sm.Claim) sm.Acquire {
		return with(func(a *sm.Acquire) { a.Claims = []sm.Claim{a.Claims[0], claim} })
	}
	deny := func(right sm.Right, claim uint8, limit time.Duration) sm.Command {
		return sm.Deny{Seq: 7, Denial: sm.Denial{Right: right, Claim: claim, Limit: int64(limit)}}
	}
	for name, tc := range map[string]struct {
		request sm.Acquire
		want    sm.Command // nil if the request is unchanged
		text    string
	}{
		"at the limits":   {request: atLimits},
		"shorter queue":   {request: with(func(a *sm.Acquire) { a.MaxWaiters = 9 })},
		"try":             {request: with(func(a *sm.Acquire) { a.Wait, a.MaxWaiters = false, 0 })},
		"longer queue":    {request: with(func(a *sm.Acquire) { a.MaxWaiters = 11 }), want: atLimits},
		"unlimited queue": {request: with(func(a *sm.Acquire) { a.MaxWaiters = 0 }), want: atLimits},
		"other key":       {withClaim(sm.Claim{Key: "other"}), deny(sm.RightLock, 1, 0), `locking "other"`},
		"read lock":       {withClaim(sm.Claim{Key: "shared/1", Mode: sm.Shared}), deny(sm.RightLock, 1, 0), `locking "shared/1"`},
		"TTL":             {with(func(a *sm.Acquire) { a.TTL++ }), deny(sm.RightTTL, 0, time.Minute), "TTL of at most 1m0s"},
		"minimum hold":    {with(func(a *sm.Acquire) { a.MinHold++ }), deny(sm.RightMinHold, 0, time.Hour), "hold of at most 1h0m0s"},
		"lock-delay":      {with(func(a *sm.Acquire) { a.LockDelay++ }), deny(sm.RightTTL, 0, time.Minute), "including any lock-delay"},
		"overflow":        {with(func(a *sm.Acquire) { a.LockDelay = math.MaxInt64 }), deny(sm.RightTTL, 0, time.Minute), "including any lock-delay"},
	} {
		batch := func(c sm.Command) []sm.Command { return []sm.Command{sm.Release{Seq: 1}, c, sm.Cancel{Seq: 2}, c} }
		commands := batch(tc.request)
		for _, unrestricted := range []*Policy{nil, {Lock: []string{""}}} {
			require.False(t, unrestricted.Restrict(commands), name)
		}
		require.Equal(t, tc.want != nil, billing.Restrict(commands), name)
		if tc.want == nil {
			tc.want = tc.request
		}
		require.Equal(t, batch(tc.want), commands, name)
		if d, denied := tc.want.(sm.Deny); denied {
			require.Contains(t, Explain("billing", d.Denial, tc.request.Claims), tc.text)
		}
	}
}

func TestPolicy_Readable(t *testing.T) {
	seed := testutil.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	words := []string{""} // all of up to four letters
	for i := 0; len(words[i]) < 4; i++ {
		words = append(words, words[i]+"a", words[i]+"b")
	}
	slices.Sort(words)
	pick := func() string { return words[rng.IntN(len(words))] }
	for range 1000 {
		p := &Policy{Lock: []string{pick(), pick()}, Read: []string{pick(), pick()}}
		prefix := pick()
		prefix = prefix[:len(prefix)/2]
		var got, want []string
		for _, key := range words {
			if strings.HasPrefix(key, prefix) && p.MayRead(key) {
				want = append(want, key)
			}
		}
		for _, readable := range p.Readable(prefix) {
			for _, key := range words {
				if strings.HasPrefix(key, readable) {
					got = append(got, key)
				}
			}
		}
		require.Equal(t, want, got, "%+v lists %q", p, prefix)
	}
}

func TestPolicy_Redact(t *testing.T) {
	waiter := sm.Wait{ID: sm.LeaseID{Session: 1, Seq: 2}, Process: sm.Process{Client: "payroll"}, Nested: true}
	redact := func(p *Policy, key, secret string) sm.WaitQueue {
		queues := []sm.WaitQueue{{Key: key, Waiters: []sm.Wait{waiter}}}
		p.Redact(queues, []byte(secret))
		return queues[0]
	}
	require.Equal(t, sm.WaitQueue{Key: "payroll/1", Waiters: []sm.Wait{waiter}}, redact(nil, "payroll/1", "s"))
	require.Equal(t, sm.WaitQueue{Key: "shared/1", Waiters: []sm.Wait{waiter}}, redact(billing, "shared/1", "s"))

	hidden := redact(billing, "payroll/1", "s")
	require.True(t, hidden.Hidden)
	require.NotContains(t, fmt.Sprint(hidden), "payroll")
	hiddenName := hidden.Waiters[0].Process
	require.Equal(t, []sm.Wait{{ID: waiter.ID, Process: hiddenName, Nested: true}}, hidden.Waiters)
	require.Equal(t, hidden, redact(billing, "payroll/1", "s"))
	require.NotEqual(t, hidden.Key, redact(billing, "payroll/2", "s").Key)
	require.NotEqual(t, hidden.Key, redact(billing, "payroll/1", "t").Key, "a client could test its guesses")

	waiter.Process.Instance = "pod-2"
	require.Equal(t, hiddenName, redact(billing, "payroll/2", "s").Waiters[0].Process)
	waiter.Process.Client = "audit"
	require.NotEqual(t, hiddenName, redact(billing, "payroll/2", "s").Waiters[0].Process)
}

func TestPolicy_Check(t *testing.T) {
	require.NoError(t, billing.Check())
	for name, p := range map[string]Policy{
		"no name":            {},
		"long name":          {Name: strings.Repeat("n", sm.MaxNameBytes+1)},
		"control character":  {Name: "a\n"},
		"invalid UTF-8":      {Name: "a", Read: []string{"\xff"}},
		"long prefix":        {Name: "a", Lock: []string{strings.Repeat("k", sm.MaxKeyBytes+1)}},
		"many prefixes":      {Name: "a", Read: make([]string, MaxPrefixes+1)},
		"negative TTL":       {Name: "a", MaxTTL: -1},
		"negative rate":      {Name: "a", MaxRate: -1},
		"huge rate":          {Name: "a", MaxRate: HighestRate + 1},
		"negative hold":      {Name: "a", MaxMinHold: -1},
		"negative MaxWaiter": {Name: "a", MaxWaiters: -1},
	} {
		require.Error(t, p.Check(), name)
	}
}

func TestParse_ReadsFileAsSaved(t *testing.T) {
	for name, data := range testutil.SavedForms("{\"tenants\": {\n\"*\": {\"lock\": [\"café/\"]}\n}}\n") {
		rules, err := Parse(data, time.Second)
		require.NoError(t, err, name)
		require.Equal(t, []string{"café/"}, rules.For("any").Lock, name)
	}
}

func TestParse(t *testing.T) {
	rules, err := Parse([]byte(`{"tenants": {
		"billing": {"lock": ["billing/", "{billing}"], "read": ["shared/"], "max_ttl": "1m", "max_min_hold": "1h", "max_waiters": 10},
		"Audit_2.eu": {"max_rate": 5},
		"*": {"deny": true}
	}}`), time.Second)
	require.NoError(t, err)
	require.Equal(t, billing, rules.For("billing"))
	require.Equal(t, &Policy{Name: "Audit_2.eu", MaxRate: 5}, rules.For("Audit_2.eu"))
	require.Equal(t, &Policy{Name: DefaultName, Deny: true}, rules.For("other"))

	tenants := func(text string) string { return "{\"tenants\": {\n" + text + "\n}}" }
	for text, want := range map[string]string{
		``:                   "line 1: unexpected end",
		`{"tenants": {}`:     "unexpected end",
		`{"tenants": {}} {}`: "after top-level value",
		`null`:               "must be an object",
		`{}`:                 `add "*": {"lock": [""]}`,
		tenants("\"*\": {\"lock\": [\"caf\xe9/\"]}"): "line 2: unknown text encoding",
		"{\x00}\x00":                            "save the file as UTF-8",
		tenants(``):                             `add "*": {"lock": [""]}`,
		tenants(`"Reports": {"lock": ["r/"]}`):  `add "*": {"lock": [""]}`,
		`{"billing": {}}`:                       `"billing": unknown field`,
		tenants(`"a": {},`):                     "line 3: invalid character",
		tenants(`"a": {"deny": true}, "a": {}`): `line 2: "tenants": "a" appears twice`,
		tenants(`"a": {"Deny": true}`):          `line 2: "tenants": "a": "Deny": unknown field`,
		tenants(`"a": {"deny": null}`):          "must be true or false",
		tenants(`"a": {"lock": "a/"}`):          "must be a list",
		tenants(`"a": {"lock": [null]}`):        "null is not a prefix",
		tenants(`"a": {"max_ttl": 30}`):         "must be a duration",
		tenants(`"a": {"max_ttl": "30"}`):       "missing unit",
		tenants(`"a": {"max_ttl": "30ms"}`):     "less than 1s",
		tenants(`"billing-*": {}`):              "patterns are not supported",
		tenants(`"billing/pod-7": {}`):          "without an instance",
		tenants(`"billing,reports": {}`):        "exact name",
	} {
		_, err := Parse([]byte(text), time.Second)
		require.ErrorContains(t, err, want, text)
	}
}
