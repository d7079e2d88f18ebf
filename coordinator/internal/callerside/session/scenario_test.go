package session

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/scenariotest"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// TestScenarios runs the files in testdata against a Session and a state machine.
// Initially the Session is open with ID 1, and other processes own sessions 2 and
// 3. A sent batch reaches the log only through the deliver command. Batch 0 is the
// OpenSession. Output lines start with "log" for log entries and "->" for effects.
//
// These commands call the Session:
//
//	new [open-at-start]
//	                              start over with a group that has no sessions
//	acquire NAME KEY... [ttl=10s] [max-hold=D] [max-waiters=N]
//	    [min-hold=D] [lock-delay=D] [capacity=N] [holding=SEQ]
//	    [timeout=D] [followed=1] [first-group=N]
//	                              with a capacity, request one permit
//	try NAME KEY...               like acquire, but without waiting
//	try-tentative NAME KEY...     like try, with Options.Tentative
//	cancel|abandon|prepare-detach|detach|mark-lost|confirm NAME
//	release NAME...               release all before the next flush
//	cancel-delay SEQ
//	round-trip|cancel-round-trip NAME
//	close
//	resend
//	credit BYTES [busy]           with a latency of 100ms
//	fail N [attempt=N]            AttemptFailed for batch N
//	advance D                     advance the clock, flushing as Next requires
//	jump D                        advance the clock without flushing
//
// These commands control the group:
//
//	deliver|drop N...             apply or discard batches
//	truncate N KEEP               apply only the first commands of a batch
//	other SESSION acquire|try|cancel|release SEQ KEY...
//	                              apply a command from another session
//	expire [last=N] [ttl=10s]     apply a leader command
//	expire-max-hold NAME
//	elapse                        report that all running timers have elapsed
//	revoke KEY TOKEN
//	reject                        apply an OpenSession that exceeds the limit
//	reclaim                       reclaim the session, which must be empty
//	forge [number=N] [acquire=SEQ]
//	                              apply a batch that the Session did not send
//	stall|resume                  withhold or deliver events
//	replay                        deliver all events again, like a lagging replica
//	save NAME                     save a state copy
//	install [NAME]                install the current or a saved state copy
//	install NAME rolled-back      install a saved state copy as if it had the current index
//	state                         print the session and the state machine
func TestScenarios(t *testing.T) {
	scenariotest.Run(t, func(t *testing.T) scenariotest.Handler { return newScenario(t).run })
}

// self is the owner of the Session under test.
var self = statemachine.Owner{1}

// testConfig returns the Config for an election timeout of one second.
func testConfig(owner statemachine.Owner) Config {
	return Config{
		Owner: owner, Wall: func() int64 { return 0 }, Nonce: func() statemachine.Nonce { return 0 },
		Attempt: time.Second, Backoff: 50 * time.Millisecond,
	}
}

func control(c statemachine.Command) statemachine.Batch {
	return statemachine.Batch{Commands: []statemachine.Command{c}}
}

func openClient(owner statemachine.Owner, maxSessions uint64) statemachine.Batch {
	return control(statemachine.OpenSession{Owner: owner, Process: statemachine.Process{Client: "c"}, MaxSessions: maxSessions})
}

// apply applies b as the next log entry.
func apply(m *statemachine.Machine, b statemachine.Batch) entry {
	index := m.Meta().Applied + 1
	return entry{index, m.Apply(index, b)}
}

// newOpen returns a client's open Session with ID 1, and a group that also has the
// member sessions 2 and 3.
func newOpen() (*Session, *statemachine.Machine) {
	s, m := New(testConfig(self)), statemachine.New(statemachine.Bootstrap{Group: 1})
	apply(m, openClient(self, 1))
	for node := statemachine.NodeID(2); node <= 3; node++ {
		apply(m, control(statemachine.OpenSession{Owner: statemachine.Owner{byte(node)}, Process: statemachine.Process{Node: node}, MaxSessions: 2}))
	}
	s.Installed(m.SessionState(self), 0)
	return s, m
}

// scenario holds the state of one scenario file.
type scenario struct {
	t       *testing.T
	session *Session
	now     clock.Instant
	machine *statemachine.Machine
	// sent holds the batches available for delivery.
	sent     map[statemachine.BatchNumber][]byte
	stalled  bool
	withheld []entry // entries withheld while stalled
	log      []entry
	saved    map[string]statemachine.SessionState
	refs     map[string]Ref
	out      transcript
}

// entry is one log entry's events.
type entry struct {
	index  statemachine.Index
	events []statemachine.Event
}

func newScenario(t *testing.T) *scenario {
	s := &scenario{
		t:     t,
		sent:  map[statemachine.BatchNumber][]byte{},
		saved: map[string]statemachine.SessionState{},
		refs:  map[string]Ref{},
	}
	s.session, s.machine = newOpen()
	s.out.names = map[Ref]string{}
	return s
}

func (s *scenario) run(line string) string {
	c := scenariotest.Parse(s.t, line)
	if !s.sessionCommand(c) && !s.groupCommand(c) {
		s.t.Fatalf("unknown command %q", line)
	}
	s.drainEffects()
	require.NoError(s.t, s.machine.Check())
	return s.out.take()
}

// ref returns the Ref for name, allocating one on first use.
func (s *scenario) ref(name string) Ref {
	ref, ok := s.refs[name]
	if !ok {
		ref = Ref(len(s.refs) + 1)
		s.refs[name], s.out.names[ref] = ref, name
	}
	return ref
}

func claims(keys []string) []statemachine.Claim {
	var all []statemachine.Claim
	for _, key := range keys {
		all = append(all, statemachine.Claim{Key: key, Mode: statemachine.Exclusive})
	}
	return all
}

func parseRequest(c *scenariotest.Command, now clock.Instant) Request {
	r := Request{
		Claims: claims(c.Args()[1:]), Wait: c.Verb == "acquire",
		TTL: c.Duration("ttl", 10*time.Second), MaxHold: c.Duration("max-hold", 0), MaxWaiters: c.Uint("max-waiters", 0),
		Options: statemachine.Options{MinHold: c.Duration("min-hold", 0), LockDelay: c.Duration("lock-delay", 0)},
	}
	r.Began = now
	if timeout := c.Duration("timeout", 0); timeout > 0 {
		r.Deadline = now.Add(timeout)
	}
	r.Followed = c.Uint("followed", 0) > 0
	r.FirstGroup = statemachine.GroupID(c.Uint("first-group", 0))
	r.Tentative = c.Verb == "try-tentative"
	if r.Capacity = uint32(c.Uint("capacity", 0)); r.Capacity > 0 {
		r.Claims[0].Mode, r.Permits = statemachine.Semaphore, 1
	}
	if seq := statemachine.Seq(c.Uint("holding", 0)); seq > 0 {
		r.Nested, r.Holding = true, []statemachine.LeaseRef{{Group: 1, Lease: statemachine.LeaseID{Session: 1, Seq: seq}}}
	}
	return r
}

// sessionCommand executes c and returns true if it is a call to the Session.
func (s *scenario) sessionCommand(c *scenariotest.Command) bool {
	name := func() Ref { return s.ref(c.Arg(0)) }
	switch c.Verb {
	case "new":
		cfg := testConfig(self)
		cfg.OpenAtStart = c.Arg(0) == "open-at-start"
		s.session, s.machine = New(cfg), statemachine.New(statemachine.Bootstrap{Group: 1})
	case "acquire", "try", "try-tentative":
		s.session.Acquire(name(), parseRequest(c, s.now), s.now)
	case "confirm":
		s.session.ConfirmUse(name())
	case "cancel":
		s.session.Cancel(name(), s.now)
	case "cancel-delay":
		s.session.CancelDelay(statemachine.LeaseID{Session: s.session.ID(), Seq: statemachine.Seq(c.UintArg(0))})
	case "release":
		for _, name := range c.Args() {
			s.session.Release(s.ref(name), s.now)
		}
	case "abandon":
		s.session.Abandon(name(), s.now)
	case "prepare-detach":
		s.session.PrepareDetach(name())
	case "detach":
		require.Equal(s.t, !c.Flag("lost"), s.session.Detach(name(), s.now))
	case "mark-lost":
		s.session.MarkLost(name(), s.now)
	case "round-trip":
		s.session.RoundTrip(name(), s.now)
	case "cancel-round-trip":
		s.session.CancelRoundTrip(name())
		return true
	case "close":
		s.session.Close(s.now)
	case "resend":
		s.session.Resend(s.now)
	case "credit":
		credit := protocol.Credit{Bytes: int(c.UintArg(0)), Latency: 100 * time.Millisecond}
		if c.Flag("busy") {
			credit.Waited = time.Millisecond
		}
		s.session.Credit(credit, s.now)
	case "fail":
		number := statemachine.BatchNumber(c.UintArg(0))
		attempt := 0
		if f, ok := s.session.Inflight(number); ok {
			attempt = f.Attempt
		}
		s.session.AttemptFailed(number, int(c.Uint("attempt", uint64(attempt))), s.now)
	case "advance":
		s.advance(s.duration(c))
	case "jump":
		s.now = s.now.Add(s.duration(c))
		return true
	default:
		return false
	}
	s.session.Flush(s.now)
	return true
}

func (s *scenario) duration(c *scenariotest.Command) time.Duration {
	by, err := time.ParseDuration(c.Arg(0))
	require.NoError(s.t, err)
	return by
}

// advance moves the clock forward and, like a driver, flushes whenever Next is
// due.
func (s *scenario) advance(by time.Duration) {
	end := s.now.Add(by)
	for {
		next, ok := s.session.Next(s.now)
		if !ok || next > end {
			break
		}
		s.now = max(s.now, next)
		s.tick()
	}
	s.now = end
	s.tick()
}

func (s *scenario) tick() {
	s.session.Flush(s.now)
	s.drainEffects()
	next, ok := s.session.Next(s.now)
	require.True(s.t, !ok || next > s.now, "the driver would spin at %v", time.Duration(s.now))
}

// drainEffects prints the pending effects and records the batches sent.
func (s *scenario) drainEffects() {
	for _, e := range s.session.Effects() {
		if send, ok := e.(Send); ok {
			before, again := s.sent[send.Number]
			require.True(s.t, !again || send.Attempt == 1 || string(before) == string(send.Data), "retry differs from the first attempt")
			s.sent[send.Number] = send.Data
		}
		s.out.effect(s.now, e)
	}
}

// groupCommand executes c and returns true if it controls the group.
func (s *scenario) groupCommand(c *scenariotest.Command) bool {
	switch c.Verb {
	case "deliver", "drop":
		for i := range c.Args() {
			number := statemachine.BatchNumber(c.UintArg(i))
			data, ok := s.sent[number]
			require.True(s.t, ok, "batch %d was dropped or never sent", number)
			if c.Verb == "drop" {
				delete(s.sent, number)
				continue
			}
			s.commit(decode(s.t, self, data))
		}
	case "truncate":
		b := decode(s.t, self, s.sent[statemachine.BatchNumber(c.UintArg(0))])
		keep := int(c.UintArg(1))
		b.Commands = append(b.Commands[:keep], statemachine.Drop{Commands: uint16(len(b.Commands) - keep)})
		s.commit(b)
	case "other":
		s.other(c)
	case "expire":
		current := s.machine.SessionState(self)
		s.commit(control(statemachine.Expire{
			Session:   current.Session,
			LastBatch: statemachine.BatchNumber(c.Uint("last", uint64(current.LastBatch))), TTL: c.Duration("ttl", 10*time.Second),
		}))
	case "expire-max-hold":
		s.commit(control(statemachine.ExpireMaxHold{Lease: statemachine.LeaseID{
			Session: s.session.ID(), Seq: s.session.byRef[s.refs[c.Arg(0)]].seq,
		}}))
	case "elapse":
		for _, timer := range s.machine.Timers() {
			s.commit(control(timer.Command(0)))
		}
	case "revoke":
		s.commit(control(statemachine.Revoke{
			Key: c.Arg(0), Token: token.Token(c.UintArg(1)), Revocation: statemachine.Revocation{By: "admin", Reason: "stuck"},
		}))
	case "reject":
		s.commit(openClient(self, 0))
	case "reclaim":
		other := statemachine.Owner{9}
		s.commit(openClient(other, 1))
		apply(s.machine, nextBatch(s.machine, other, statemachine.CloseSession{}))
	case "forge":
		s.forge(c)
	case "stall":
		s.stalled = true
	case "resume":
		s.stalled = false
		s.publish(s.withheld...)
		s.withheld = nil
	case "replay":
		s.publish(s.log...)
	case "save":
		s.saved[c.Arg(0)] = s.machine.SessionState(self)
	case "install":
		state, ok := s.saved[c.Arg(0)]
		if !ok {
			state = s.machine.SessionState(self)
		}
		if c.Flag("rolled-back") {
			state.Index = s.machine.Meta().Applied
		}
		s.session.Installed(state, s.now)
		s.session.Flush(s.now)
	case "state":
		s.state()
	default:
		return false
	}
	return true
}

// commit applies a batch and, unless stalled, passes its events to the session.
func (s *scenario) commit(b statemachine.Batch) {
	e := apply(s.machine, b)
	s.log = append(s.log, e)
	s.out.log(e.index, e.events)
	switch {
	case len(e.events) == 0:
	case s.stalled:
		s.withheld = append(s.withheld, e)
	default:
		s.publish(e)
	}
}

func (s *scenario) publish(entries ...entry) {
	for _, e := range entries {
		s.session.Applied(e.index, e.events, s.now)
		s.session.Flush(s.now)
		s.drainEffects()
	}
}

// decode returns the batch to propose for Send.Data. The group admits one client.
func decode(t *testing.T, owner statemachine.Owner, data []byte) statemachine.Batch {
	if data == nil {
		return openClient(owner, 1)
	}
	batch, err := statemachine.DecodeBatch(data)
	require.NoError(t, err)
	return batch
}

// nextBatch returns the next batch of the owner's session.
func nextBatch(m *statemachine.Machine, owner statemachine.Owner, commands ...statemachine.Command) statemachine.Batch {
	state := m.SessionState(owner)
	return statemachine.Batch{Session: state.Session, Owner: owner, Number: state.LastBatch + 1, Commands: commands}
}

// other implements the "other" command.
func (s *scenario) other(c *scenariotest.Command) {
	seq := statemachine.Seq(c.UintArg(2))
	var command statemachine.Command
	switch verb := c.Arg(1); verb {
	case "acquire", "try":
		command = statemachine.Acquire{
			Seq: seq, Claims: claims(c.Args()[3:]), Wait: verb == "acquire", TTL: c.Duration("ttl", 10*time.Second),
		}
	case "cancel":
		command = statemachine.Cancel{Seq: seq}
	case "release":
		command = statemachine.Release{Seq: seq}
	default:
		require.Fail(s.t, "unknown command", verb)
	}
	s.commit(nextBatch(s.machine, statemachine.Owner{byte(c.UintArg(0))}, command))
}

// forge commits a batch with the session's ID that the session did not send.
func (s *scenario) forge(c *scenariotest.Command) {
	b := statemachine.Batch{Session: s.session.ID(), Owner: self, Number: statemachine.BatchNumber(c.Uint("number", 1))}
	if seq := c.Uint("acquire", 0); seq != 0 {
		b.Commands = append(b.Commands, statemachine.Acquire{
			Seq: statemachine.Seq(seq), Claims: claims([]string{"k"}), Wait: true, TTL: 10 * time.Second,
		})
	}
	s.commit(b)
}

// state prints the session's counters and the state machine's requests and keys.
func (s *scenario) state() {
	var inflight []statemachine.BatchNumber
	for _, f := range s.session.batcher.Inflight() {
		inflight = append(inflight, f.Number)
	}
	s.out.line("session: requests=%d inflight=%v pending=%d", s.session.Len(), inflight, s.session.batcher.Pending())
	if source := s.session.BacklogSource(s.now); source != 0 {
		s.out.line("session: backlog from group %d", source)
	}
	var dump strings.Builder
	require.NoError(s.t, s.machine.Dump(&dump))
	for line := range strings.SplitSeq(dump.String(), "\n") {
		if kind, _, _ := strings.Cut(line, " "); kind == "lease" || kind == "waiter" || kind == "delay" || kind == "key" {
			s.out.line("machine: %s", line)
		}
	}
}

// transcript accumulates a scenario's output.
type transcript struct {
	text  strings.Builder
	names map[Ref]string
}

func (tr *transcript) line(format string, args ...any) { fmt.Fprintf(&tr.text, format+"\n", args...) }

func (tr *transcript) take() string {
	text := tr.text.String()
	tr.text.Reset()
	return text
}

func (tr *transcript) effect(now clock.Instant, e Effect) {
	tr.line("-> %v: %s", time.Duration(now), tr.effectText(e))
}

func (tr *transcript) effectText(e Effect) string {
	switch e := e.(type) {
	case Send:
		commands, retry := "open", ""
		if e.Data != nil {
			b, err := statemachine.DecodeBatch(e.Data)
			if err != nil {
				return err.Error()
			}
			commands = commandsText(b.Commands)
		}
		if e.Retry {
			retry = " (retry)"
		}
		return fmt.Sprintf("send %d, attempt %d%s, timeout %v: %s", e.Number, e.Attempt, retry, e.Timeout, commands)
	case Granted:
		maxHold := ""
		if e.MaxHoldEnd != 0 {
			maxHold = fmt.Sprintf(", max hold ends at %v", time.Duration(e.MaxHoldEnd))
		}
		return fmt.Sprintf("granted %s as %v, token %d%s", tr.names[e.Ref], e.Lease, uint64(e.Token), maxHold)
	case Queued:
		return "queued " + tr.names[e.Ref] + holdersText(e.Holders)
	case Rejected:
		text := fmt.Sprintf("rejected %s: %s%s", tr.names[e.Ref], e.Reason, holdersText(e.Holders))
		if m := e.Mismatch; m != nil {
			text += fmt.Sprintf(", capacity is %d, not %d", m.InUse.Capacity, m.Requested.Capacity)
		}
		return text
	case Contended:
		return "contended " + tr.names[e.Ref]
	case Revoked:
		return fmt.Sprintf("revoked %s by %s: %s", tr.names[e.Ref], e.By, e.Reason)
	case Requeued:
		return "requeued " + tr.names[e.Ref]
	case Lost:
		return fmt.Sprintf("lost %s: %s", tr.names[e.Ref], [...]string{"?", "renewal timeout", "max hold", "expired", "unknown"}[e.Reason])
	case Finished:
		if e.Delayed {
			return "finished " + tr.names[e.Ref] + ", delayed"
		}
		return "finished " + tr.names[e.Ref]
	case RequestCredit:
		return "request credit"
	case Failing:
		return "failing"
	case Recovered:
		return "recovered"
	case RoundTripDone:
		return "completed round trip " + tr.names[e.Ref]
	case Closed:
		return "closed"
	case Fatal:
		return "fatal: " + e.Err.Error()
	}
	return fmt.Sprintf("unknown effect %T", e)
}

func holdersText(holders []statemachine.Holder) string {
	text := ""
	for _, holder := range holders {
		text += fmt.Sprintf(", %q is held by %v", holder.Key, holder.Lease)
	}
	return text
}

func commandsText(commands []statemachine.Command) string {
	if len(commands) == 0 {
		return "(empty)"
	}
	var texts []string
	for _, c := range commands {
		switch c := c.(type) {
		case statemachine.Acquire:
			keys := ""
			for _, claim := range c.Claims {
				keys += " " + claim.Key
			}
			verb := "try"
			if c.Wait {
				verb = "acquire"
			}
			texts = append(texts, fmt.Sprintf("%s %d%s", verb, c.Seq, keys))
		case statemachine.Cancel:
			texts = append(texts, fmt.Sprintf("cancel %d", c.Seq))
		case statemachine.ConfirmUse:
			texts = append(texts, fmt.Sprintf("confirm-use %d", c.Seq))
		case statemachine.Release:
			verb := "release"
			if c.Abandoned {
				verb = "abandon"
			}
			texts = append(texts, fmt.Sprintf("%s %d", verb, c.Seq))
		case statemachine.CloseSession:
			texts = append(texts, "close")
		default:
			texts = append(texts, fmt.Sprintf("%T", c))
		}
	}
	return strings.Join(texts, "; ")
}

// log prints the events of a log entry.
func (tr *transcript) log(index statemachine.Index, events []statemachine.Event) {
	var texts []string
	for _, e := range events {
		switch e := e.(type) {
		case statemachine.Applied:
			texts = append(texts, fmt.Sprintf("applied %d#%d", e.Session, e.Number))
		case statemachine.SessionOpened:
			texts = append(texts, fmt.Sprintf("opened session %d", e.Session))
		case statemachine.SessionRejected:
			texts = append(texts, "rejected session")
		case statemachine.SessionDeleted:
			texts = append(texts, fmt.Sprintf("deleted session %d", e.Session))
		case statemachine.Granted:
			texts = append(texts, fmt.Sprintf("granted %v", e.Lease))
		case statemachine.Queued:
			texts = append(texts, fmt.Sprintf("queued %v", e.Lease))
		case statemachine.CommandRejected:
			texts = append(texts, fmt.Sprintf("rejected %d.%d: %s", e.Session, e.Seq, e.Reason))
		case statemachine.Revoked:
			texts = append(texts, fmt.Sprintf("revoked %v", e.Lease))
		case statemachine.TimerStopped:
			if e.Kind == statemachine.TimerMinHold || e.Kind == statemachine.TimerLockDelay {
				texts = append(texts, fmt.Sprintf("stopped %v of %v", e.Kind, e.Lease))
			}
		case statemachine.Ended:
			texts = append(texts, fmt.Sprintf("ended %v: %s", e.Lease, e.Reason))
		}
	}
	if texts == nil {
		texts = []string{"(no events)"}
	}
	tr.line("log %d: %s", index, strings.Join(texts, ", "))
}
