package session

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/session/batcher"
	"github.com/palisade-go/palisade/internal/scenariotest"
	"github.com/palisade-go/palisade/statemachine"
)

// TestScenarios runs the files in testdata against node 1's Session and a state
// machine. A sent batch reaches the log only through the deliver command. Output
// lines start with "log" for log entries and "->" for effects.
//
// These commands call the Session:
//
//	start                         first Flush
//	acquire NAME KEY... [ttl=10s] [max-hold=D] [max-waiters=N]
//	try NAME KEY...               like acquire, but without waiting
//	cancel|release|mark-lost NAME
//	barrier|cancel-barrier NAME
//	close
//	pause D                       PauseUntil(now + D)
//	leader-changed
//	fail N [attempt=N]            AttemptFailed for batch N
//	advance D                     advance the clock, flushing as Next requires
//	jump D                        advance the clock without flushing
//
// These commands control the group:
//
//	deliver|drop N...             apply or discard batches
//	other NODE acquire|try|cancel|release SEQ KEY...
//	                              apply a command from another node
//	expire [last=N] [ttl=10s]     apply a leader command
//	expire-max-hold NAME
//	sweep
//	upgrade                       upgrade from version 1 to CurrentVersion
//	forge [incarnation=N] [directory=N] [number=N] [acquire=SEQ]
//	                              apply a node 1 batch that the Session did not send
//	stall|resume                  withhold or deliver events
//	save NAME                     save a snapshot
//	install [NAME]                install the current or a saved snapshot
//	state                         print the session and the state machine
func TestScenarios(t *testing.T) {
	scenariotest.Run(t, func(t *testing.T) scenariotest.Handler { return newScenario(t).run })
}

const self = statemachine.NodeID(1)

// testConfig returns the Config for an election timeout of one second.
func testConfig(identity batcher.Identity) Config {
	seq := statemachine.Seq(0)
	return Config{
		Identity: identity,
		NextSeq:  func() statemachine.Seq { seq++; return seq },
		Wall:     func() int64 { return 0 },
		Attempt:  time.Second,
		Backoff:  50 * time.Millisecond,
	}
}

// scenario holds the state of one scenario file.
type scenario struct {
	t       *testing.T
	session *Session
	now     clock.Instant
	machine *statemachine.Machine
	index   statemachine.Index
	// sent holds the batches available for delivery.
	sent     map[statemachine.BatchNumber][]byte
	stalled  bool
	withheld []entry // entries withheld while stalled
	others   map[statemachine.NodeID]statemachine.BatchNumber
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
		t:       t,
		session: New(testConfig(batcher.Identity{Node: self, Directory: statemachine.DirectoryID{1}, Incarnation: 1})),
		machine: statemachine.New(statemachine.Bootstrap{Group: 1, Members: []statemachine.NodeID{1, 2, 3}}),
		sent:    map[statemachine.BatchNumber][]byte{},
		others:  map[statemachine.NodeID]statemachine.BatchNumber{},
		saved:   map[string]statemachine.SessionState{},
		refs:    map[string]Ref{},
	}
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

// sessionCommand executes c and returns true if it is a call to the Session.
func (s *scenario) sessionCommand(c *scenariotest.Command) bool {
	name := func() Ref { return s.ref(c.Arg(0)) }
	switch c.Verb {
	case "start":
		s.session.Flush(s.now)
	case "acquire", "try":
		words := c.Args()
		s.session.Acquire(s.ref(words[0]), Request{
			Claims: claims(words[1:]), Wait: c.Verb == "acquire",
			TTL: c.Duration("ttl", 10*time.Second), MaxHold: c.Duration("max-hold", 0), MaxWaiters: c.Uint("max-waiters", 0),
		}, s.now)
	case "cancel":
		s.session.Cancel(name(), s.now)
	case "release":
		s.session.Release(name(), s.now)
	case "mark-lost":
		s.session.MarkLost(name(), s.now)
	case "barrier":
		s.session.Barrier(name(), s.now)
	case "cancel-barrier":
		s.session.CancelBarrier(name())
		return true
	case "close":
		s.session.Close(s.now)
	case "pause":
		s.session.PauseUntil(s.now.Add(s.duration(c)))
	case "leader-changed":
		s.session.LeaderChanged(s.now)
	case "fail":
		number := statemachine.BatchNumber(c.UintArg(0))
		attempt := 0
		for _, f := range s.session.batcher.Inflight() {
			if f.Number == number {
				attempt = f.Attempt
			}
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
			require.True(s.t, !again || string(before) == string(send.Data), "retry differs from the first attempt")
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
			batch, err := statemachine.DecodeBatch(data)
			require.NoError(s.t, err)
			s.commit(batch)
		}
	case "other":
		s.other(c)
	case "expire":
		current, _ := s.machine.Session(self)
		s.leader(statemachine.Expire{
			Node: self, Incarnation: current.Incarnation,
			LastBatch: statemachine.BatchNumber(c.Uint("last", uint64(current.LastBatch))), TTL: c.Duration("ttl", 10*time.Second),
		})
	case "expire-max-hold":
		s.leader(statemachine.ExpireMaxHold{Lease: statemachine.LeaseID{
			Node: self, Incarnation: 1, Seq: s.session.byRef[s.refs[c.Arg(0)]].seq,
		}})
	case "sweep":
		s.leader(statemachine.Sweep{Node: self})
	case "upgrade":
		for node := statemachine.NodeID(2); node <= 3; node++ {
			s.commitFrom(node)
		}
		s.leader(statemachine.Upgrade{Version: statemachine.CurrentVersion})
		require.Equal(s.t, statemachine.CurrentVersion, s.machine.Meta().Version)
	case "forge":
		s.forge(c)
	case "stall":
		s.stalled = true
	case "resume":
		s.stalled = false
		for _, e := range s.withheld {
			s.session.Applied(e.index, e.events, s.now)
			s.session.Flush(s.now)
		}
		s.withheld = nil
	case "save":
		s.saved[c.Arg(0)] = s.snapshot()
	case "install":
		state, ok := s.saved[c.Arg(0)]
		if !ok {
			state = s.snapshot()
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
	s.index++
	events := s.machine.Apply(s.index, b)
	s.out.log(s.index, events)
	switch {
	case len(events) == 0:
	case s.stalled:
		s.withheld = append(s.withheld, entry{s.index, events})
	default:
		s.session.Applied(s.index, events, s.now)
		s.session.Flush(s.now)
		s.drainEffects()
	}
}

func (s *scenario) leader(c statemachine.Command) {
	s.commit(statemachine.Batch{Commands: []statemachine.Command{c}})
}

// commitFrom commits the next batch of another node.
func (s *scenario) commitFrom(node statemachine.NodeID, commands ...statemachine.Command) {
	s.others[node]++
	s.commit(statemachine.Batch{
		Node: node, Directory: statemachine.DirectoryID{byte(node)}, Incarnation: 1, Number: s.others[node],
		MaxVersion: statemachine.CurrentVersion, Commands: commands,
	})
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
	s.commitFrom(statemachine.NodeID(c.UintArg(0)), command)
}

// forge commits a batch with the session's node ID that the session did not send.
func (s *scenario) forge(c *scenariotest.Command) {
	b := statemachine.Batch{
		Node: self, Directory: statemachine.DirectoryID{byte(c.Uint("directory", 1))},
		Incarnation: statemachine.Incarnation(c.Uint("incarnation", 1)),
		Number:      statemachine.BatchNumber(c.Uint("number", 1)), MaxVersion: statemachine.CurrentVersion,
	}
	if seq := c.Uint("acquire", 0); seq != 0 {
		b.Commands = append(b.Commands, statemachine.Acquire{
			Seq: statemachine.Seq(seq), Claims: claims([]string{"k"}), Wait: true, TTL: 10 * time.Second,
		})
	}
	s.commit(b)
}

// snapshot returns the state machine's current view of the session.
func (s *scenario) snapshot() statemachine.SessionState {
	current, _ := s.machine.Session(self)
	leases, waiters := s.machine.Owned(self, current.Incarnation)
	return statemachine.SessionState{Index: s.machine.Meta().Applied, Session: current, Leases: leases, Waiters: waiters}
}

// state prints the session's counters and the state machine's requests and keys.
func (s *scenario) state() {
	var inflight []statemachine.BatchNumber
	for _, f := range s.session.batcher.Inflight() {
		inflight = append(inflight, f.Number)
	}
	s.out.line("session: requests=%d inflight=%v pending=%d", s.session.Len(), inflight, s.session.batcher.Pending())
	var dump strings.Builder
	require.NoError(s.t, s.machine.Dump(&dump))
	for line := range strings.SplitSeq(scenariotest.FormatDump(dump.String()), "\n") {
		if kind, _, _ := strings.Cut(line, " "); kind == "lease" || kind == "waiter" || kind == "key" {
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
		b, err := statemachine.DecodeBatch(e.Data)
		if err != nil {
			return err.Error()
		}
		return fmt.Sprintf("send %d, attempt %d, timeout %v: %s", e.Number, e.Attempt, e.Timeout, commandsText(b.Commands))
	case Granted:
		maxHold := ""
		if e.MaxHoldEnd != 0 {
			maxHold = fmt.Sprintf(", max hold ends at %v", time.Duration(e.MaxHoldEnd))
		}
		return fmt.Sprintf("granted %s as %v, token %d%s", tr.names[e.Ref], e.Lease, uint64(e.Token), maxHold)
	case Queued:
		return "queued " + tr.names[e.Ref]
	case Rejected:
		held := ""
		for _, holder := range e.Holders {
			held += fmt.Sprintf(", %q is held by %v", holder.Key, holder.Lease)
		}
		return fmt.Sprintf("rejected %s: %s%s", tr.names[e.Ref], e.Reason, held)
	case Unavailable:
		return "unavailable " + tr.names[e.Ref]
	case Lost:
		return fmt.Sprintf("lost %s: %s", tr.names[e.Ref], [...]string{"?", "renewal timeout", "max hold", "expired", "swept", "unknown"}[e.Reason])
	case Finished:
		return "finished " + tr.names[e.Ref]
	case Failing:
		return "failing"
	case Recovered:
		return "recovered"
	case BarrierReached:
		return "reached barrier " + tr.names[e.Ref]
	case Closed:
		return "closed"
	case Fatal:
		return "fatal: " + e.Err.Error()
	}
	return fmt.Sprintf("unknown effect %T", e)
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
		case statemachine.Release:
			texts = append(texts, fmt.Sprintf("release %d", c.Seq))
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
			texts = append(texts, fmt.Sprintf("applied %d.%d#%d", e.Node, e.Incarnation, e.Number))
		case statemachine.BatchRejected:
			texts = append(texts, fmt.Sprintf("rejected batch %d.%d#%d", e.Node, e.Incarnation, e.Number))
		case statemachine.Granted:
			texts = append(texts, fmt.Sprintf("granted %v", e.Lease))
		case statemachine.Queued:
			texts = append(texts, fmt.Sprintf("queued %v", e.Lease))
		case statemachine.CommandRejected:
			texts = append(texts, fmt.Sprintf("rejected %d.%d.%d: %s", e.Node, e.Incarnation, e.Seq, e.Reason))
		case statemachine.Ended:
			texts = append(texts, fmt.Sprintf("ended %v: %s", e.Lease, e.Reason))
		}
	}
	if texts == nil {
		texts = []string{"(no events)"}
	}
	tr.line("log %d: %s", index, strings.Join(texts, ", "))
}
