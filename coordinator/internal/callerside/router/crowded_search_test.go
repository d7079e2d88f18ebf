package router

import (
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

func TestRoute_CrowdedSearchEndsInTime(t *testing.T) {
	for ttl, limit := range map[time.Duration]time.Duration{4 * election: 4 * election * 32 / 100, time.Hour: 6 * election} {
		for range 20 { // the delay is random
			run(t, func(f *fixture) {
				f.servers[1].AlwaysCrowded = true
				f.start("n1:1")
				f.Hosts[1].SetLag(time.Hour)
				f.route().Propose(session.Send{Timeout: election, Retry: true, TTL: ttl})
				sleep(limit)
				equal(f, "switches", f.route().Status().Switches, 1)
			})
		}
	}
}

func TestRouter_CrowdedRedialsSoonAfterFailedLookups(t *testing.T) {
	run(t, func(f *fixture) {
		f.servers[1].AlwaysCrowded = true
		f.start("n1:1")
		f.update(func(c *protocol.Cluster) { c.Members[2] = "unknown:1" })
		_, _ = f.router.connect(f.within(time.Minute), 2)
		sleep(election)
		f.router.mu.Lock()
		defer f.router.mu.Unlock()
		equal(f, "waiting to dial", f.router.members[2].dialing, false)
	})
}
