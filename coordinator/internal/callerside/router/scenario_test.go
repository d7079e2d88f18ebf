package router

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/internal/scenariotest"
	sm "github.com/palisade-go/palisade/statemachine"
)

// TestScenarios runs the files in testdata, and prints the selector's actions and changes of state.
// The election timeout is 1s and the jitter 0.5. The group has nodes 1 to 3, and the route begins
// at node 1.
//
//	start [member] [unchecked] [round-trip=D]   a new route at time 0; node 1 has passed, unless unchecked
//	node ID [connected] [silent] [unreachable] [full]
//	call|renew [attempt=N] [validity=D] [delay=D] [times=N] [confirmed=AFTER]
//	starve timeout=D                            sets the effective election timeout
//	leader ID
//	pass ID
//	sleep for=D
func TestScenarios(t *testing.T) {
	scenariotest.Run(t, func(t *testing.T) scenariotest.Handler { return (&scenario{t: t}).run })
}

var epoch = time.Unix(0, 0)

type scenario struct {
	t         *testing.T
	selector  selector
	view      view
	printed   state
	now, next time.Time
	out       strings.Builder
}

func (s *scenario) run(line string) string {
	s.out.Reset()
	switch c := scenariotest.Parse(s.t, line); c.Verb {
	case "start":
		first := candidate{id: 1, stable: true, connected: true, local: c.Flag("member")}
		*s = scenario{t: s.t, now: epoch, selector: selector{election: election, jitter: 0.5}}
		s.view = view{current: first, isMember: first.local, roundTrip: c.Duration("round-trip", 0)}
		s.view.candidates = []candidate{first, {id: 2, stable: true}, {id: 3, stable: true}}
		s.selector.activate(s.now)
		if !c.Flag("unchecked") {
			s.step()
			s.run("pass 1")
			s.out.Reset()
		}
	case "node":
		id := sm.NodeID(c.UintArg(0))
		s.view.candidates[id-1] = candidate{
			id: id, stable: true, connected: c.Flag("connected"),
			silent: c.Flag("silent"), unreachable: c.Flag("unreachable"), full: c.Flag("full"),
		}
	case "call", "renew":
		attempt := int(c.Uint("attempt", 1))
		send := session.Send{Attempt: attempt, Retry: attempt > 1, Timeout: election, Renewal: c.Verb == "renew", Validity: c.Duration("validity", 0)}
		send.Delay = c.Duration("delay", 0)
		for range c.Uint("times", 1) {
			s.printIf(!s.selector.propose(s.now, send), "skip attempt", attempt)
			if after := c.Duration("confirmed", 0); after > 0 {
				s.now = s.now.Add(after)
				s.selector.confirmed(s.now)
			}
		}
	case "starve":
		s.selector.setElectionTimeout(c.Duration("timeout", 0))
	case "leader":
		s.selector.setLeader(sm.NodeID(c.UintArg(0)))
	case "pass":
		node := &s.view.candidates[c.UintArg(0)-1]
		node.connected = true
		s.selector.passed(s.now, node.id, rankStable)
	case "sleep":
		end := s.now.Add(c.Duration("for", 0))
		for !s.next.IsZero() && !s.next.After(end) {
			s.now = s.next
			s.step()
		}
		s.now = end
		return s.out.String()
	default:
		s.t.Fatalf("unknown command %q", line)
	}
	s.step()
	return s.out.String()
}

func (s *scenario) step() {
	v := s.view
	v.current = v.candidates[v.current.id-1]
	v.candidates = slices.Clone(v.candidates)
	a := s.selector.step(s.now, v)
	if a.use != 0 {
		s.view.current.id = a.use
	}
	s.printIf(a.use != 0, "use", a.use)
	s.printIf(s.selector.state != s.printed, []string{"inactive", "steady", "deferred", "searching", "returning"}[s.selector.state])
	s.printIf(a.unavailable, "unavailable")
	s.printIf(len(a.check) > 0, "check", a.check)
	s.printIf(len(a.standbys) > 0, "dial one of", a.standbys)
	s.printIf(a.dialSeeds, "dial seeds")
	s.printed = s.selector.state
	s.next = a.next
}

func (s *scenario) printIf(condition bool, words ...any) {
	if condition {
		fmt.Fprintf(&s.out, "%v: %s", s.now.Sub(epoch).Round(time.Millisecond), fmt.Sprintln(words...))
	}
}
