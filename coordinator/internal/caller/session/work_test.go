package session

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// The releases of many large leases fit in one batch, but the group applies only the first ones.
func TestSession_ResendsDroppedCommands(t *testing.T) {
	const leases = 2*statemachine.MaxEntryKeys/statemachine.MaxClaims + 1
	fx := newFixture(t)
	for ref := range Ref(leases) {
		var keys []string
		for i := range statemachine.MaxClaims {
			keys = append(keys, fmt.Sprintf("%d/%03d", ref, i))
		}
		fx.session.Acquire(ref+1, Request{Claims: claims(keys), TTL: time.Minute}, 0)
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
