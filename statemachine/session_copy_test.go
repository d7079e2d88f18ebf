package statemachine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func requireSameState(t *testing.T, want, got SessionState, msgAndArgs ...any) {
	t.Helper()
	require.ElementsMatch(t, want.Requests, got.Requests, msgAndArgs...)
	want.Requests = nil
	got.Requests = nil
	require.Equal(t, want, got, msgAndArgs...)
}

// Each kind of change happens to a request that the copy has not reached yet.
func TestSessionCopy_IgnoresLaterChanges(t *testing.T) {
	cached := func(seq Seq, key string) Acquire { return inMode(acquire(seq, key), Exclusive, Options{Tokens: 1}) }
	g := newGroup(t)
	g.send(2, acquire(1, "granted"))
	g.send(1, acquire(1, "copied"), acquire(2, "next"), waitFor(3, "granted"), acquire(4, "contended"),
		cached(5, "recalled"), cached(6, "confirmed"), acquire(7, "revoked"), acquire(8, "unchanged"))
	g.send(2, acquire(2, "confirmed"))
	revoked, _ := g.m.Holder("revoked")

	want := g.m.SessionState(owner(1))
	c := g.m.CopySession(owner(1))
	require.False(t, c.Step(1))
	g.send(1, Release{Seq: 1}, Release{Seq: 2}, ConfirmUse{Seq: 6}, acquire(9, "new"), acquire(10, "brief"), Release{Seq: 10})
	g.send(2, Release{Seq: 1}, waitFor(3, "contended"), acquire(4, "recalled"))
	g.control(Revoke{Key: "revoked", Token: revoked.Token})
	for !c.Step(1) {
	}
	c.Close()
	requireSameState(t, want, c.State())

	g.control(g.expire(1, time.Hour))
	requireSameState(t, want, c.State(), "after Close")
	require.Empty(t, g.m.sessions[1].copies)
}

func TestSessionCopy_MatchesSessionState(t *testing.T) {
	first := newSeed()
	t.Logf("first seed %d", first)
	for i := range testutil.ByTier[int64](10, 100, 5000) {
		seed := first + i
		gen := newGenerator(seed)
		gen.largeBatch = false
		g := &group{t, New(testBootstrap)}
		for range 50 {
			o := gen.senders[gen.rng.Intn(len(gen.senders))].owner
			want := g.m.SessionState(o)
			c := g.m.CopySession(o)
			for done := false; !done; done = c.Step(1) {
				for range gen.rng.Intn(8) {
					g.apply(gen.next(g.m))
				}
			}
			c.Close()
			requireSameState(t, want, c.State(), "seed %d", seed)
		}
	}
}
