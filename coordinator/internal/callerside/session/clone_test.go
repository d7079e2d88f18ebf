package session

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// Two Sessions have one owner and send the same commands. They differ only in their nonces.
func TestClone_OnlyOneContinuesSession(t *testing.T) {
	for _, used := range []bool{false, true} {
		for _, byState := range []bool{false, true} {
			t.Run(fmt.Sprintf("used=%v,state=%v", used, byState), func(t *testing.T) {
				a, b := newFixture(t), newFixture(t)
				for i, fx := range []*fixture{a, b} {
					if used {
						fx.session.RoundTrip(9, 0)
						fx.settle(0)
					}
					fx.session.cfg.Nonce = func() statemachine.Nonce { return statemachine.Nonce(i + 1) }
					fx.session.Acquire(1, waitFor("k", time.Minute), 0)
					fx.session.Acquire(2, waitFor("k", time.Minute), 0)
				}
				const now = 1
				commit := func(fx *fixture) entry {
					e := apply(a.machine, decode(t, self, only[Send](fx.flush(now))[0].Data))
					a.session.Applied(e.index, e.events, now)
					return e
				}
				first := commit(a)
				require.Len(t, only[Granted](a.session.Effects()), 1)
				require.Empty(t, commit(b).events)
				b.session.Cancel(1, now)
				require.Empty(t, commit(b).events, "the Cancel of b reached the lease of a")
				a.session.Release(1, now)
				second := commit(a) // grants the queued request
				require.NotEmpty(t, second.events)

				if byState {
					b.session.Installed(a.machine.SessionState(self), now)
				} else {
					b.session.Applied(first.index, first.events, now)
					b.session.Applied(second.index, second.events, now)
				}
				effects := b.session.Effects()
				require.Len(t, effects, 1)
				require.IsType(t, Fatal{}, effects[0])
				renewed, _ := b.session.LastRenewal()
				require.Zero(t, renewed)
			})
		}
	}
}
