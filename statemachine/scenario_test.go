package statemachine

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/scenariotest"
	"github.com/palisade-go/palisade/token"
)

// TestScenarios runs each file in testdata against the result of newGroup. Each
// input line is one of:
//
//	1: CMD; CMD     apply session 1's next batch, which may be empty
//	1#5@9: CMD      the same, overriding the batch number (5) or owner (9)
//	control: CMD    apply a control batch
//	repeat          apply the previous batch again
//	state           print the state
//	usage           print the usage of clients, and of members that have delays
//	timers          print the running timers
//	restart         reload the machine from its records
//	counter N       set the token counter
//	version N       set the machine version (default CurrentVersion)
//
// CMD is one of:
//
//	acquire SEQ KEY,... [wait] [ttl=10s] [max-hold=D] [max-waiters=N]
//	        [request=ID] [metadata=S] [mode=N] [no-claims] [shared=KEY,...]
//	        [permits=N capacity=N] [min-hold=D] [lock-delay=D] [holding=SESSION.SEQ]
//
//	cancel|confirm-use SEQ
//	release SEQ [abandoned]
//	close
//	expire SESSION#BATCH [ttl=10s]
//	expire-max-hold SESSION.SEQ
//	advance max-hold|revoke|min-hold|lock-delay|detached SESSION.SEQ TOKEN [remaining=D] [extensions=N]
//	detach KEY TOKEN SESSION.SEQ [for=1h] [digest=N] [owner=N]
//	extend|release-detached KEY TOKEN [for=1h] [digest=N]
//	revoke KEY TOKEN [by=S] [reason=S] [end-delay]
//	open OWNER [node=N] [client=S] [instance=S] [admin] [max-sessions=100] [max-bytes=N]
//	upgrade VERSION
//	raise COUNTER
//	set-catalog VERSION DATA
//	unknown CODE VERSION
//	wall N          set Batch.WallTime
//
// The output identifies a batch as SESSION#BATCH and a request as SESSION.SEQ.
func TestScenarios(t *testing.T) {
	scenariotest.Run(t, func(t *testing.T) scenariotest.Handler {
		s := &scenario{
			group: newGroup(t), number: make(map[SessionID]BatchNumber),
			owners: map[SessionID]Owner{1: owner(1), 2: owner(2), 3: owner(3)},
		}
		return func(line string) string {
			out := s.run(line)
			require.NoError(t, s.m.Check(), line)
			return out
		}
	})
}

// scenario holds the state of one scenario file.
type scenario struct {
	*group
	owners map[SessionID]Owner // includes deleted sessions
	number map[SessionID]BatchNumber
	last   Batch
}

func (s *scenario) run(line string) string {
	if sender, commands, ok := strings.Cut(line, ":"); ok {
		s.last = s.newBatch(sender)
		for text := range strings.SplitSeq(commands, ";") {
			if text != "" {
				s.addCommand(&s.last, scenariotest.Parse(s.t, text))
			}
		}
		return s.apply(s.last)
	}
	switch c := scenariotest.Parse(s.t, line); c.Verb {
	case "repeat":
		return s.apply(s.last)
	case "state":
		return dump(s.t, s.m)
	case "timers":
		var events []Event
		for _, timer := range s.m.Timers() {
			events = append(events, timer)
		}
		return cmp.Or(eventText(events), "(no timers)\n")
	case "usage":
		var text strings.Builder
		for _, u := range s.m.Usage(Process{}, math.MaxInt, Limits{}) {
			if u.Tenant.IsClient() || u.Bytes > 0 {
				fmt.Fprintf(&text, "%s: sessions=%d idle=%d leases=%d waiters=%d delays=%d bytes=%d\n",
					tenantText(u.Tenant), u.Sessions, u.IdleSessions, u.Leases, u.Waiters, u.Delays, u.Bytes)
			}
		}
		return cmp.Or(text.String(), "(no usage)\n")
	case "restart":
		s.restart()
	case "counter":
		s.m.meta.Counter = c.UintArg(0)
	case "version":
		s.m.meta.Version = Version(c.UintArg(0))
	default:
		s.t.Fatalf("unknown command %q", line)
	}
	return ""
}

// newBatch returns an empty batch from "control" or "session[#number][@owner]".
func (s *scenario) newBatch(sender string) Batch {
	if sender == "control" {
		return Batch{}
	}
	sender, ownerText, _ := strings.Cut(sender, "@")
	sender, number, _ := strings.Cut(sender, "#")
	id := SessionID(s.parseUint(sender))
	b := Batch{Session: id, Owner: s.owners[id], Number: s.number[id] + 1}
	if ownerText != "" {
		b.Owner = owner(s.parseUint(ownerText))
	}
	if number != "" {
		b.Number = BatchNumber(s.parseUint(number))
	}
	s.number[id] = max(s.number[id], b.Number)
	return b
}

func (s *scenario) addCommand(b *Batch, c *scenariotest.Command) {
	const defaultTTL = 10 * time.Second
	add := func(cmd Command) { b.Commands = append(b.Commands, cmd) }
	lock := func() DetachedLock {
		return DetachedLock{c.Arg(0), token.Token(c.UintArg(1)), Digest{byte(c.Uint("digest", 0))}}
	}
	switch c.Verb {
	case "raise":
		b.RaiseCounter = c.UintArg(0)
	case "acquire":
		a := Acquire{
			Seq: Seq(c.UintArg(0)), Claims: claims(strings.Split(c.Arg(1), ",")...), Wait: c.Flag("wait"),
			TTL: c.Duration("ttl", defaultTTL), MaxHold: c.Duration("max-hold", 0), MaxWaiters: c.Uint("max-waiters", 0),
			RequestID: c.Option("request"), Metadata: c.Option("metadata"),
		}
		a.MinHold, a.LockDelay = c.Duration("min-hold", 0), c.Duration("lock-delay", 0)
		a.Permits, a.Capacity = uint32(c.Uint("permits", 0)), uint32(c.Uint("capacity", 0))
		if id := c.Option("holding"); id != "" {
			a.Holding = []LeaseRef{{testBootstrap.Group, s.parseID(id)}}
		}
		for i, claim := range a.Claims {
			if claim.Key != "" && slices.Contains(strings.Split(c.Option("shared"), ","), claim.Key) {
				a.Claims[i].Mode = Shared
			} else if a.Permits > 0 || a.Capacity > 0 {
				a.Claims[i].Mode = Semaphore
			}
		}
		a.Claims[0].Mode = Mode(c.Uint("mode", uint64(a.Claims[0].Mode)))
		if c.Flag("no-claims") {
			a.Claims = nil
		}
		add(a)
	case "cancel":
		add(Cancel{Seq: Seq(c.UintArg(0))})
	case "release":
		add(Release{Seq: Seq(c.UintArg(0)), Abandoned: c.Flag("abandoned")})
	case "confirm-use":
		add(ConfirmUse{Seq: Seq(c.UintArg(0))})
	case "deny":
		add(Deny{Seq: Seq(c.UintArg(0))})
	case "close":
		add(CloseSession{})
	case "expire":
		e := Expire{TTL: c.Duration("ttl", defaultTTL)}
		_, err := fmt.Sscanf(c.Arg(0), "%d#%d", &e.Session, &e.LastBatch)
		require.NoError(s.t, err)
		add(e)
	case "expire-max-hold":
		add(ExpireMaxHold{Lease: s.parseID(c.Arg(0))})
	case "advance":
		kind := 1 + slices.Index([]string{"max-hold", "revoke", "min-hold", "lock-delay", "detached"}, c.Arg(0))
		require.NotZero(s.t, kind, "unknown timer kind")
		add(AdvanceTimer{Timer{s.parseID(c.Arg(1)), token.Token(c.UintArg(2)), TimerKind(kind)}, c.Duration("remaining", 0), c.Uint("extensions", 0)})
	case "detach":
		id := s.parseID(c.Arg(2))
		add(Detach{lock(), id, owner(c.Uint("owner", uint64(id.Session))), c.Duration("for", time.Hour)})
	case "extend":
		add(ExtendDetached{lock(), c.Duration("for", time.Hour)})
	case "release-detached":
		add(ReleaseDetached{lock()})
	case "revoke":
		add(Revoke{c.Arg(0), token.Token(c.UintArg(1)), Revocation{c.Option("by"), c.Option("reason")}, c.Flag("end-delay")})
	case "open":
		add(OpenSession{
			Owner: owner(c.UintArg(0)), MaxSessions: c.Uint("max-sessions", 100), MaxBytes: c.Uint("max-bytes", 0),
			Process: Process{Node: NodeID(c.Uint("node", 0)), Client: c.Option("client"), Instance: c.Option("instance"), Admin: c.Flag("admin")},
		})
	case "upgrade":
		add(Upgrade{Version: Version(c.UintArg(0))})
	case "set-catalog":
		add(SetCatalog{Version: c.UintArg(0), Data: c.Arg(1)})
	case "unknown":
		add(Unknown{Code: c.UintArg(0), Version: Version(c.UintArg(1))})
	case "wall":
		b.WallTime = int64(c.UintArg(0))
	default:
		s.t.Fatalf("unknown command %q", c.Verb)
	}
}

// apply encodes, decodes and applies b, and checks the resulting records.
func (s *scenario) apply(b Batch) string {
	index := s.m.Meta().Applied + 1
	events := s.m.Apply(index, decode(s.t, encoded(s.t, b)))
	for _, e := range only[SessionOpened](events) {
		s.owners[e.Session] = e.Owner
	}
	return cmp.Or(eventText(events), "(no events)\n")
}

func (s *scenario) parseUint(text string) uint64 {
	n, err := strconv.ParseUint(text, 10, 64)
	require.NoError(s.t, err)
	return n
}

func (s *scenario) parseID(text string) LeaseID {
	session, seq, _ := strings.Cut(text, ".")
	return leaseID(SessionID(s.parseUint(session)), Seq(s.parseUint(seq)))
}
