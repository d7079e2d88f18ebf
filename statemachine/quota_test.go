package statemachine

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// sharedGroup is a group whose clients all have the same limits.
type sharedGroup struct {
	*group
	limits Limits
}

func (g sharedGroup) openCommand(p Process) OpenSession {
	return OpenSession{Owner: owner(uint64(g.m.Meta().Applied + 1)), Process: p, MaxSessions: g.limits.Sessions, MaxBytes: g.limits.Bytes}
}

// lock takes a free key in a new session of p. It returns nil if that succeeds.
func (g sharedGroup) lock(p Process, o Options, then ...Command) *QuotaExceeded {
	events := g.control(g.openCommand(p))
	if rejected := only[SessionRejected](events); len(rejected) > 0 {
		return rejected[0].Quota
	}
	id := only[SessionOpened](events)[0].Session
	request := inMode(acquire(1, fmt.Sprintf("%08d", id)), Exclusive, o)
	events = g.send(id, append([]Command{request}, then...)...)
	if rejected, ok := events[0].(CommandRejected); ok {
		require.Equal(g.t, RejectedQuota, rejected.Reason)
		return rejected.Quota
	}
	return nil
}

// fill calls lock until it fails, and returns the number of successes.
func (g sharedGroup) fill(p Process, o Options, then ...Command) int {
	n := 0
	for g.lock(p, o, then...) == nil {
		n++
	}
	return n
}

func TestQuota_NamesFillTheGroup(t *testing.T) {
	skipIfCheckingInvariants(t)
	const size = requestBytes + claimBytes + timerBytes + 8 // of a minimum hold of lock
	for name, c := range map[string]struct {
		resource Resource
		options  Options
		then     []Command
	}{
		"a lease in each session":      {ResourceSessions, Options{}, nil},
		"minimum holds of past owners": {ResourceBytes, Options{MinHold: MaxMinHold}, []Command{CloseSession{}}},
	} {
		t.Run(name, func(t *testing.T) {
			// The group has room for 8,192 requests.
			g := sharedGroup{newGroup(t), Limits{Sessions: 8192}}
			if c.resource == ResourceBytes {
				g.limits.Bytes = 8192 * size
			}
			first := Process{Client: "faulty-0"}
			require.Equal(t, 4096, g.fill(first, c.options, c.then...), "a single name gets half")
			g.restart()
			own := g.lock(first, c.options, c.then...)
			require.Equal(t, c.resource, own.Resource)
			require.Zero(t, own.LargestUsed, "the name has filled its quota itself")

			// Each further name gets half of the rest, until nothing is left.
			for i, want := range []int{2048, 1024, 512, 256, 128, 64, 32, 16, 8, 4, 2, 1} {
				require.Equal(t, want, g.fill(Process{Client: fmt.Sprint("faulty-", i+1)}, c.options, c.then...))
			}
			g.fill(Process{Client: "last"}, c.options, c.then...)
			victim := g.lock(Process{Client: "app"}, c.options)
			require.Equal(t, first, victim.Largest)
			require.Zero(t, victim.Used)

			require.Equal(t, 256, g.fill(Process{Client: "faulty-0", Admin: true}, c.options, c.then...), "half of the reserve")
			require.Nil(t, g.lock(Process{Client: "alice", Admin: true}, Options{}))
			require.Nil(t, g.lock(Process{Node: 4}, c.options))
			require.NoError(t, g.m.Check())
		})
	}
}

// A scan of the sessions or of the names would make the large group slower by orders of magnitude.
func TestQuota_CostIndependentOfSessions(t *testing.T) {
	testutil.Integration(t)
	skipIfCheckingInvariants(t)
	cost := func(names uint64) float64 {
		// Each lock reclaims a session, and is then refused.
		g := sharedGroup{newGroup(t), Limits{Sessions: names, Bytes: 1}}
		for i := range names {
			g.open(g.openCommand(Process{Client: fmt.Sprint("app-", i)}))
		}
		start := testutil.CPUTime()
		for i := range 20_000 {
			require.NotNil(t, g.lock(Process{Client: fmt.Sprint("new-", i)}, Options{}))
		}
		return (testutil.CPUTime() - start).Seconds()
	}
	small, large := cost(16), cost(32_768)
	t.Logf("%.3f s with 16 names, %.3f s with 32,768", small, large)
	require.Less(t, large, 10*small+0.5)
}

func TestUsage_Pages(t *testing.T) {
	g := sharedGroup{newGroup(t), Limits{Sessions: 100, Bytes: 10_000}}
	clients := []Process{{Client: "a"}, {Client: "a", Admin: true}, {Client: "b"}}
	for _, p := range slices.Backward(clients) {
		p.Instance = "pod"
		require.Nil(t, g.lock(p, Options{}))
	}
	first := g.m.Usage(Process{}, 2, g.limits)
	require.Len(t, first, 2)
	require.Equal(t, Usage{Tenant: clients[0], Sessions: 1, Leases: 1, Bytes: 392, Quota: Limits{Sessions: 49, Bytes: 5000 - 392}}, first[0])

	var listed []Process
	for _, u := range append(first, g.m.Usage(first[1].Tenant, 100, g.limits)...) {
		listed = append(listed, u.Tenant)
	}
	require.Equal(t, append(clients, Process{Node: 1}, Process{Node: 2}, Process{Node: 3}), listed)
}
