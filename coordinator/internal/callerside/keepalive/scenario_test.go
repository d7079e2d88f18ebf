package keepalive

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/internal/scenariotest"
	"github.com/palisade-go/palisade/statemachine"
)

// TestScenarios runs the files in testdata. Times are durations since the clock
// started. Each command calls the Tracker method of the same name, except poll,
// which prints the results of PopExpired, RenewAt and Next.
//
//	hold SEQ ttl=D [max-hold=D send=TIME]
//	wait SEQ ttl=D [max-hold=D]
//	drop SEQ
//	sent at=TIME
//	renewed send=TIME
//	failed
//	usable at=TIME ttl=D [max-hold=D send=TIME]
//	poll at=TIME
func TestScenarios(t *testing.T) {
	scenariotest.Run(t, func(t *testing.T) scenariotest.Handler {
		return scenario{t, New(), map[statemachine.Seq]time.Duration{}}.run
	})
}

// scenario holds the state of one scenario file.
type scenario struct {
	t    *testing.T
	k    *Tracker
	ttls map[statemachine.Seq]time.Duration
}

func (s scenario) run(line string) string {
	c := scenariotest.Parse(s.t, line)
	seq := func() statemachine.Seq { return statemachine.Seq(c.UintArg(0)) }
	instant := func(name string) clock.Instant { return clock.Instant(c.Duration(name, 0)) }
	ttl, maxHold := c.Duration("ttl", 0), c.Duration("max-hold", 0)
	switch c.Verb {
	case "hold":
		s.ttls[seq()] = ttl
		if end := s.k.Hold(seq(), ttl, maxHold, instant("send")); maxHold > 0 {
			return fmt.Sprintf("max hold ends at %v\n", time.Duration(end))
		}
	case "wait":
		s.ttls[seq()] = ttl
		s.k.Wait(seq(), ttl, maxHold)
	case "drop":
		s.k.Drop(seq(), s.ttls[seq()])
	case "sent":
		s.k.Sent(instant("at"))
	case "renewed":
		if s.k.Renewed(instant("send")) {
			return "recovered\n"
		}
	case "failed":
		if s.k.Failed() {
			return "failing\n"
		}
		return "still failing\n"
	case "usable":
		if s.k.Usable(instant("at"), ttl, maxHold, instant("send")) {
			return "usable\n"
		}
		return "not usable\n"
	case "poll":
		return s.poll(instant("at"))
	default:
		s.t.Fatalf("unknown command %q", line)
	}
	return ""
}

func (s scenario) poll(now clock.Instant) string {
	var out strings.Builder
	for _, o := range s.k.PopExpired(now) {
		fmt.Fprintf(&out, "%d expired: %s\n", o.Seq, map[Reason]string{TTLPassed: "ttl", MaxHoldPassed: "max hold"}[o.Reason])
	}
	next, ok := s.k.Next(now)
	renew, due := s.k.RenewAt()
	switch {
	case !ok && !due:
		out.WriteString("idle\n")
	case ok && due && renew <= now:
		fmt.Fprintf(&out, "renew now, poll at %v\n", time.Duration(next))
	case ok && due:
		fmt.Fprintf(&out, "renew at %v, poll at %v\n", time.Duration(renew), time.Duration(next))
	default:
		fmt.Fprintf(&out, "inconsistent: Next ok=%v, RenewAt ok=%v\n", ok, due)
	}
	return out.String()
}
