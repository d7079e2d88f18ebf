package deadlock

import (
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// falseClaims returns the requests of a caller. For "*" it returns as many as a request may list,
// which do not exist and differ in each call.
func (c *cluster) falseClaims(caller string) (refs []statemachine.LeaseRef) {
	for _, r := range c.byCaller[caller] {
		refs = append(refs, r.ref)
	}
	for caller == "*" && len(refs) < statemachine.MaxHolding {
		unique := len(c.requests)*statemachine.MaxHolding + len(refs)
		refs = append(refs, statemachine.LeaseRef{
			Group: statemachine.GroupID(1 + unique%len(c.machines)),
			Lease: statemachine.LeaseID{Session: 1, Seq: statemachine.Seq(1<<32 + unique)},
		})
	}
	return refs
}

// victims returns the callers of the first client whose requests must be canceled.
func (c *cluster) victims() (callers []string) {
	for _, r := range c.requests {
		if r.Nested && clientOf(r.caller) == clients[0] && c.detectRequest(r, c.read) != nil {
			callers = append(callers, r.caller)
		}
	}
	return callers
}

func TestDetect_FalseClaims(t *testing.T) {
	flood := func(step string) string { return strings.Repeat(step+";", 300) }
	var manyKeys string
	for i := range statemachine.MaxClaims - 1 {
		manyKeys += fmt.Sprintf(" ax%03d", i)
	}
	for _, tt := range []struct{ name, script, want string }{
		{"same group", "P a1; Q a2; X =Q a1; P a2", ""},
		{"other group", "P a; Q b; X =Q a; P b", ""},
		{"session ID of the claimant", "P b; Q a; X =Q b; P a", ""},
		{"process with the same name", "P a; Q b; Y =Q a; P b", ""},
		{"lease of the detector", "P a; X =P a; P a:r", "P"},
		{"beside a true claim", "P a; Q b; R c; X =R a; Q a; P c", ""},
		{"lease that its holder lists too", "P a:1; Q a:2; R b; X =Q a:1; Q c; P c", ""},
		{"ahead of the true claim", "P a; Q b; X =Q a; P b; Q a", "P"},
		{"higher ID than the victim", "P a; Q b; P b; Q a; P c; X =P c; X =Q c", "P"},
		{"flood ahead", "P a; Q b;" + flood("X =* a") + "P b; Q a", "P"},
		{"flood of large requests", "P a1; Q a;" + flood("X a"+manyKeys) + "P a; Q a1", "Q"},
		{"flood in every queue", "P a; Q b; R c;" + flood("X =* a; X =* b; X =* c") + "P b; Q c; R a", "Q"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newCluster(t, strings.Split(tt.script, ";")...)
			require.Equal(t, tt.want, strings.Join(c.victims(), " "))
		})
	}
}

// readAs returns a Read for a client that may read only the keys with the given prefixes.
func (c *cluster) readAs(prefixes ...string) Read {
	return func(g statemachine.GroupID, ids []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
		queues, err := c.read(g, ids)
		(&policy.Policy{Read: prefixes}).Redact(queues, []byte{byte(g)})
		return queues, err
	}
}

// Q holds b and waits for c. It may not read a, where a flood is ahead of R.
func TestDetect_FalseClaimsOnHiddenKey(t *testing.T) {
	script := "P a; Q b; R c;" + strings.Repeat("X =* a;", 300) + "P b; Q c; R a"
	c := newCluster(t, strings.Split(script, ";")...)
	cycle := c.detect("Q", c.readAs("b", "c"))
	require.Len(t, cycle, 3)
	require.Equal(t, Step{Request: c.byCaller["R"][1].ref, Held: true}, cycle[1])
}

// P is first found in the hidden queue of a1, and is in the cycle because of a2.
func TestDetect_ShowsWaiterOfReadableKey(t *testing.T) {
	c := newCluster(t, "Q a1:1", "Q a2:3", "P b", "P a1:1 a2:1", "Q b")
	cycle := c.detect("Q", c.readAs("a2", "b"))
	require.Len(t, cycle, 2)
	require.Equal(t, "a2", cycle[1].Key)
	require.Equal(t, clients[0].process, cycle[1].Process)
}

// A false claim must not make the detector read the queues of unrelated leases.
func TestDetect_FalseClaimIsNotFollowed(t *testing.T) {
	c := newCluster(t, "P a", "Q b", "R c", "W c", "X =R a", "P b")
	require.Nil(t, c.detect("P", c.read))
	require.Equal(t, []string{"a"}, c.keysRead)
}

func TestDetect_FalseClaimInUnavailableGroup(t *testing.T) {
	const unavailable = 1
	c := newCluster(t, "S a", "P b", "Q c", "X =S b", "X =* c", "P c", "Q b")
	failures := 0
	require.Len(t, c.detect("P", func(g statemachine.GroupID, ids []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
		if g == unavailable {
			failures++
			return nil, errors.New("unavailable")
		}
		return c.read(g, ids)
	}), 2)
	require.Equal(t, 1, failures, "both readings of the graph together wait for the group once")
}

// The victims are the same whether or not the requests of X claim the leases of others.
func TestDetect_FalseClaimsHaveNoEffect(t *testing.T) {
	seed := int64(testutil.Seed(t))
	random := rand.New(rand.NewSource(seed))
	for range testutil.ByTier(100, 1000, 30_000) {
		c := newCluster(t)
		groups := 1 + random.Intn(3)
		var honest []string
		for i := range 5 + random.Intn(30) {
			before := len(c.script)
			c.randomStep(random, groups, false)
			honest = append(honest, c.script[before:]...)
			if random.Intn(3) == 0 {
				key := fmt.Sprintf("%c%d", 'a'+random.Intn(groups), 1+random.Intn(3))
				c.run(fmt.Sprintf("X%d =%c %s", i, 'P'+random.Intn(7), key))
				honest = append(honest, fmt.Sprintf("X%d %s", i, key))
			}
		}
		if got, want := c.victims(), newCluster(t, honest...).victims(); !slices.Equal(got, want) {
			t.Fatalf("victims are %v, want %v: %s", got, want, strings.Join(c.script, "; "))
		}
	}
}
