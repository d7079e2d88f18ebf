package router

import (
	"fmt"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	sm "github.com/palisade-go/palisade/statemachine"
)

// startLargeAttach gives the session several pages of leases, and makes the route attach to another
// member over links on which the state takes the given time. It returns that member.
func (f *fixture) startLargeAttach(transfer time.Duration) sm.NodeID {
	const leases, bytesPerLease = 20 * sm.MaxEntryKeys, 16
	f.start("n1:1")
	f.serving()
	f.kill(2, 3, 1)
	sleep(0)
	f.sinks[0].installed.Store(0)
	for seq := sm.Seq(1); seq <= leases; {
		f.batch++
		batch := sm.Batch{Session: 1, Owner: f.router.cfg.Secret.Owner(), Number: f.batch}
		for ; len(batch.Commands) < sm.MaxEntryKeys; seq++ {
			batch.Commands = append(batch.Commands, sm.Acquire{Seq: seq, Claims: []sm.Claim{{Key: fmt.Sprint(seq), Mode: sm.Exclusive}}, TTL: time.Hour})
		}
		f.Apply(1, batch)
	}
	for _, id := range []sm.NodeID{2, 3} {
		f.network.Limit(protocoltest.Address(id), "self", int(leases*bytesPerLease*time.Second/transfer))
	}
	f.restart(2, 3)
	sleep(3 * election / 2)
	equal(f, "switches", f.route().Status().Switches, 1)
	equal(f, "states so far", f.sinks[0].installed.Load(), 0)
	return f.route().Status().Via
}

func TestRoute_KeepsMemberThatSendsState(t *testing.T) {
	run(t, func(f *fixture) {
		f.startLargeAttach(4 * election)
		for range 10 {
			f.retry()
			sleep(election)
		}
		equal(f, "switches", f.route().Status().Switches, 1)
		equal(f, "states", f.sinks[0].installed.Load(), 1)
	})
}

func TestRoute_LeavesMemberThatStopsSendingState(t *testing.T) {
	run(t, func(f *fixture) {
		via := f.startLargeAttach(4 * election)
		f.freeze(via)
		f.retry()
		sleep(2 * election)
		equal(f, "switched", f.route().Status().Via != via, true)
		f.network.HealAll()
		sleep(10 * election)
	})
}
