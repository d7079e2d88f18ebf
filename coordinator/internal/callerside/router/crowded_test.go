package router

import (
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// startCrowded starts an idle client of node 2, which one connection makes crowded.
func (f *fixture) startCrowded() {
	f.maxConnections = 3
	f.restart(1, 2, 3)
	f.SetLeader(1)
	f.start("n2:1")
	f.serving()
	f.route().EndWaiting()
	sleep(time.Minute)
	equal(f, "member", f.route().Status().Via, 2)
	equal(f, "dials, including the standby", f.dials.Load(), 2)
}

func (f *fixture) checks() int64 {
	return f.Hosts[1].Reads.Load() + f.Hosts[2].Reads.Load() + f.Hosts[3].Reads.Load()
}

func TestCrowded_FailsOverWithoutDialOrCheck(t *testing.T) {
	run(t, func(f *fixture) {
		f.startCrowded()
		checks := f.checks()
		f.SetLeader(0)
		f.SetLeader(3)
		sleep(0)
		f.kill(2)
		sleep(0)
		equal(f, "resends while idle", f.sinks[0].resends.Load(), 0)
		f.propose()
		equal(f, "has switched", f.serving() != 2, true)
		equal(f, "dials", f.dials.Load(), 2)
		equal(f, "checks", f.checks(), checks)
	})
}

func TestCrowded_LateRenewal(t *testing.T) {
	run(t, func(f *fixture) {
		f.startCrowded()
		checks := f.checks()
		f.lagAll(time.Hour)
		for attempt := 1; attempt <= 4; attempt++ {
			equal(f, "checks", f.checks(), checks)
			f.route().Propose(session.Send{Attempt: attempt, Retry: attempt > 1, Renewal: true, Timeout: election, TTL: ttl})
			sleep(election)
		}
		equal(f, "checks of the connected members", f.checks(), checks+2)
		equal(f, "dials", f.dials.Load(), 2)
		sleep(ttl / 4)
		equal(f, "connections", f.streams.Load(), 3)
	})
}

func TestRouter_BacksOffFromFullMembers(t *testing.T) {
	run(t, func(f *fixture) {
		f.maxConnections = 0
		f.restart(1, 2)
		f.SetLeader(1)
		f.start("n2:1")
		sleep(time.Minute)
		f.is(f.router.Peers()[0].Err, protocol.ErrOverQuota)
		equal(f, "at most 6 dials", f.dials.Load() <= 6, true)

		f.maxConnections = 100
		f.restart(2)
		f.is(f.router.WaitConnected(f.within(maxOverloadDelay)), nil)
		f.serving()
		sleep(protocol.ResponseTimeout(election)) // the leader refuses the dials of one check
		f.wantQuiet()
	})
}

func TestCrowded_StandbyPassesOverFullMember(t *testing.T) {
	for range 20 { // the order is random
		run(t, func(f *fixture) {
			f.maxConnections = 0
			f.restart(2)
			f.servers[1].AlwaysCrowded = true
			f.start("n1:1")
			f.serving()
			sleep(f.router.timing.standbyInterval)
			equal(f, "connections", f.router.Connections(), 2)
		})
	}
}

func TestCrowded_LearnsOnlyOfRelevantChanges(t *testing.T) {
	run(t, func(f *fixture) {
		f.startCrowded()
		version := f.router.latest.Load().Version
		f.update(func(*protocol.Cluster) {})
		equal(f, "version", f.router.latest.Load().Version, version)
		f.update(func(c *protocol.Cluster) { c.Members[3] = "moved:1" })
		equal(f, "version", f.router.latest.Load().Version, version+2)
	})
}
