package session

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/batcher"
	"github.com/palisade-go/palisade/statemachine"
)

// largeRequest returns a request for as many keys as possible, which only ref uses.
func largeRequest(ref Ref) Request {
	var keys []string
	for i := range statemachine.MaxClaims {
		keys = append(keys, fmt.Sprintf("%d/%03d", ref, i))
	}
	return Request{Claims: claims(keys), TTL: time.Minute}
}

// The releases of many large leases fit in one batch, but the group applies only the first ones.
func TestSession_ResendsDroppedCommands(t *testing.T) {
	const leases = 2*statemachine.MaxEntryKeys/statemachine.MaxClaims + 1
	fx := newFixture(t)
	for ref := range Ref(leases) {
		fx.session.Acquire(ref+1, largeRequest(ref), 0)
	}
	fx.settle(0)
	require.Len(t, only[Granted](fx.effects), leases)
	acquires := 0
	for _, send := range only[Send](fx.effects) {
		acquires += len(decode(t, self, send.Data).Commands)
	}
	require.Equal(t, leases, acquires, "the batcher sent more keys than an entry applies")

	for ref := range Ref(leases) {
		fx.session.Cancel(ref+1, 0)
	}
	fx.settle(0)
	require.Zero(t, fx.machine.Stats().Keys)
	require.Zero(t, fx.session.Len())
}

// CloseSession must not pass a release that the group drops, or the lease would get its lock-delay.
func TestClose_WaitsForDroppedReleases(t *testing.T) {
	const large = statemachine.MaxEntryKeys / statemachine.MaxClaims
	const leases = large + batcher.MaxCommands // more than one batch can release
	fx := newFixture(t)
	for ref := range Ref(leases) {
		r := largeRequest(ref)
		if ref >= large {
			r.Claims = r.Claims[:1]
		}
		r.LockDelay = time.Second
		fx.session.Acquire(ref+1, r, 0)
	}
	fx.settle(0)
	for ref := range Ref(leases) {
		fx.session.Cancel(ref+1, 0)
	}
	fx.session.Close(0)
	fx.settle(0)
	require.Len(t, only[Closed](fx.effects), 1)
	require.Zero(t, fx.machine.Stats().Delays)
}

// A large batch that times out is sent again only if it turns out to be lost.
func TestSession_SlowCommitIsNotLost(t *testing.T) {
	for _, lost := range []bool{false, true} {
		fx := newFixture(t)
		var large, retries []Send
		for ref := range Ref(batcher.BaseInflight) {
			fx.session.Acquire(ref+1, largeRequest(ref), 0)
			large = append(large, only[Send](fx.flush(0))...)
		}
		now := at(0)
		for range 10 {
			now += at(2 * time.Second)
			sends := only[Send](fx.flush(now))
			require.Len(t, sends, 1, "G5 needs an attempt after each timeout")
			require.True(t, sends[0].Retry)
			require.False(t, sends[0].Renewal, "callers wait for it")
			require.Empty(t, decode(t, self, sends[0].Data).Commands)
			retries = append(retries, sends...)
		}
		if !lost {
			for _, send := range large {
				fx.deliver(send, now)
			}
		}
		fx.deliver(retries[len(retries)-1], now)
		fx.settle(now)
		require.Len(t, only[Granted](fx.effects), len(large))
		require.Equal(t, len(large), fx.machine.Stats().Leases)
	}
}
