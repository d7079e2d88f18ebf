package coordinator

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/statemachine"
)

// A request that forgot its delivery would be released while its holder relies on it. One that
// forgot its release would be released twice.
func TestLeaseTransitions_KeepProgress(t *testing.T) {
	for from := range numPhases {
		require.Equal(t, from.releasing(), len(leaseTransitions[from]) == 0, "phase %v", from)
		for _, tr := range leaseTransitions[from] {
			require.Equal(t, from.activated() || tr.trigger == onActivate, tr.to.activated(), "%s in phase %v", tr.trigger, from)
			require.Equal(t, from.delivered() || tr.trigger == onDeliver, tr.to.delivered(), "%s in phase %v", tr.trigger, from)
			require.Equal(t, tr.trigger == onRelease, tr.to.releasing(), "%s in phase %v", tr.trigger, from)
		}
	}
}

// The test changes hooks.PanicOnBug, so it must not run in parallel with others.
func TestLeaseState_InvalidTransition(t *testing.T) {
	var log bytes.Buffer
	c := newCoordinator(ClientConfig{}.withDefaults(), statemachine.Process{Node: 1}, hooks.From(t.Context()))
	defer c.events.close()
	c.logger = slog.New(slog.NewTextHandler(&log, nil))
	s := c.newLeaseState(&request{keys: []string{"key"}, values: t.Context()})
	require.Panics(t, func() { _ = s.deliver() }, "in tests")

	hooks.PanicOnBug.Store(false)
	defer hooks.PanicOnBug.Store(true)
	require.ErrorIs(t, s.deliver(), errInvalidTransition)
	require.Equal(t, phaseAcquiring, s.phase)
	require.Contains(t, log.String(), "deliver in phase acquiring")
}
