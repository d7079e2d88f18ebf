package router

import (
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
)

// switchLimit is the time within which a route leaves a silent member at no distance, if that needs
// a dial.
const switchLimit = election * 3 / 20

func (f *fixture) propose() { f.route().Propose(session.Send{Timeout: election}) }

// otherReads returns the number of checks that nodes 2 and 3 have received.
func (f *fixture) otherReads() int64 { return f.Hosts[2].Reads.Load() + f.Hosts[3].Reads.Load() }

func TestRoute_LeavesSilentMember(t *testing.T) {
	for name, request := range map[string]func(*fixture){
		"proposal": (*fixture).propose,
		"read": func(f *fixture) {
			_, err := f.route().Query(f.within(switchLimit), protocol.Query{Linearizable: true})
			f.is(err, nil)
		},
		"during a search": (*fixture).retry,
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.start("n1:1")
				f.freeze(1)
				request(f)
				sleep(switchLimit)
				equal(f, "switched", f.route().Status().Via != 1, true)

				// A route that had no request stays until it has one, and then does not wait again.
				other := f.router.routes[1]
				equal(f, "member of the idle group", other.Status().Via, 1)
				other.Propose(session.Send{Timeout: election})
				sleep(0)
				equal(f, "the other route has switched", other.Status().Via != 1, true)
			})
		})
	}
}

func TestRoute_OverloadedMemberIsNotSilent(t *testing.T) {
	for _, roundTrip := range []time.Duration{0, 30 * time.Millisecond, 300 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			run(t, func(f *fixture) {
				f.network.Delay("self", protocoltest.Address(1), roundTrip, roundTrip*5/4)
				f.start("n1:1")
				sleep(5 * election)
				reads := f.otherReads()
				sent := f.network.Stats("self", protocoltest.Address(1)).Sent
				f.Hosts[1].SetLag(election / 2)
				const requests = 20
				for range requests {
					_, err := f.route().Query(f.Context(), protocol.Query{Linearizable: true})
					f.is(err, nil)
				}
				equal(f, "checks of other members", f.otherReads(), reads)
				sent = f.network.Stats("self", protocoltest.Address(1)).Sent - sent
				equal(f, "at most three frames for each request", sent <= 3*requests, true)
				f.network.HealAll() // run expects the member to see the disconnection at once
				sleep(election)
			})
		})
	}
}

func TestRoute_BacksOffAfterFalseAlarm(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("n1:1")
		causesChecks := func() bool {
			reads := f.otherReads()
			f.freeze(1)
			f.propose()
			sleep(switchLimit)
			f.network.HealAll()
			f.route().SetWaiting(false, false)
			checked := f.otherReads() > reads
			sleep(election)
			equal(f, "member", f.route().Status().Via, 1)
			return checked
		}
		equal(f, "first pause", causesChecks(), true)
		equal(f, "second pause", causesChecks(), false)
		sleep(time.Minute)
		equal(f, "later pause", causesChecks(), true)
	})
}
