package statemachine

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSetEvicted_BoundsWorkPerEntry(t *testing.T) {
	const keysPerRequest = MaxClaims
	const delaysPerEntry = MaxEntryKeys / keysPerRequest
	const leases, delays = 2 * delaysPerEntry, 2*delaysPerEntry + 1
	g := newGroup(t)
	events := g.control(OpenSession{Owner: owner(4), Process: Process{Client: "app"}, MaxSessions: 100})
	id := only[SessionOpened](events)[0].Session
	for seq := Seq(1); seq <= leases+delays; seq++ {
		a := Acquire{Seq: seq, TTL: time.Second, Options: Options{MinHold: time.Hour}}
		for i := range keysPerRequest {
			a.Claims = append(a.Claims, Claim{fmt.Sprintf("%d/%03d", seq, i), Exclusive})
		}
		g.send(id, a)
		if seq > leases {
			g.send(id, Release{Seq: seq})
		}
	}

	for _, left := range []int{delays - delaysPerEntry, 1, 0} {
		events = g.control(SetEvicted{Version: 1, Names: []string{"app"}})
		require.LessOrEqual(t, len(events), 1+delaysPerEntry, "the leases must not be visited")
		require.Equal(t, left, g.m.Stats().Delays)
		_, delaysLeft := g.m.EvictionProgress()
		require.Equal(t, left > 0, delaysLeft)
	}
	require.Equal(t, leases, g.m.Stats().Leases)
}
