package history

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

func TestWatchOrder_RejectsEarlierStates(t *testing.T) {
	states := []coordinator.KeyInfo{
		{Holders: []coordinator.Holder{{Request: coordinator.Request{Token: 1}}}},
		{Holders: []coordinator.Holder{{Request: coordinator.Request{Token: 2}}, {Request: coordinator.Request{Token: 3}}}},
		{Holders: []coordinator.Holder{{Request: coordinator.Request{Token: 2}}}},
		{Holders: []coordinator.Holder{{Request: coordinator.Request{Token: 2}, Revoked: true}}},
		{Delayed: []coordinator.Holder{{Request: coordinator.Request{Token: 2}, Delay: coordinator.DelayLockDelay}}},
		{},
	}
	var order watchOrder
	for i, state := range states {
		require.True(t, order.advance(state), "state %d", i)
		for j, earlier := range states[:i] {
			clone := order
			require.False(t, clone.advance(earlier), "state %d after %d", j, i)
		}
	}
}
