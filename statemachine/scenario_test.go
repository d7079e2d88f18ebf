package statemachine

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/scenariotest"
)

// TestScenarios runs the files in testdata against a machine with members 1, 2
// and 3. Each input line is one of:
//
//	1: CMD; CMD     apply node 1's next batch, which may be empty
//	1.2#5@9: CMD    the same, overriding the incarnation (2), batch number (5)
//	                or directory (9); a higher incarnation stays in effect
//	leader: CMD     apply a leader batch
//	repeat          apply the previous batch again
//	state           print the state
//	restart         reload the machine from its records
//	counter N       set the token counter
//	version N       set the machine version (default CurrentVersion)
//
// CMD is one of:
//
//	acquire SEQ KEY,... [wait] [ttl=10s] [max-hold=D] [max-waiters=N]
//	        [request=ID] [metadata=S] [mode=N] [no-claims]
//	cancel SEQ
//	release SEQ
//	close
//	expire NODE.INCARNATION#BATCH [ttl=10s]
//	expire-max-hold NODE.INCARNATION.SEQ
//	sweep NODE
//	upgrade VERSION
//	unknown CODE VERSION
//	max-version N   set Batch.MaxVersion
//	wall N          set Batch.WallTime
//
// The output identifies a batch as NODE.INCARNATION#BATCH and a request as
// NODE.INCARNATION.SEQ.
func TestScenarios(t *testing.T) {
	scenariotest.Run(t, func(t *testing.T) scenariotest.Handler {
		s := &scenario{
			t: t, m: newMachine(), stored: make(map[string]string),
			incarnation: make(map[NodeID]Incarnation), number: make(map[NodeID]BatchNumber),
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
	t           *testing.T
	m           *Machine
	stored      map[string]string // accumulated output of TakeChanges
	incarnation map[NodeID]Incarnation
	number      map[NodeID]BatchNumber
	last        Batch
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
		return scenariotest.FormatDump(dump(s.t, s.m))
	case "restart":
		var err error
		s.m, err = Load(testBootstrap, s.m.Records())
		require.NoError(s.t, err)
	case "counter":
		s.m.meta.Counter = c.UintArg(0)
		if s.m.meta.Version >= versionTicketTokens {
			s.m.meta.Ticket = s.m.meta.Counter
		}
	case "version":
		s.m.meta.Version = Version(c.UintArg(0))
	default:
		s.t.Fatalf("unknown command %q", line)
	}
	return ""
}

// newBatch returns an empty batch from "leader" or from
// "node[.incarnation][#number][@directory]".
func (s *scenario) newBatch(sender string) Batch {
	if sender == "leader" {
		return Batch{}
	}
	sender, directory, _ := strings.Cut(sender, "@")
	sender, number, _ := strings.Cut(sender, "#")
	sender, incarnation, _ := strings.Cut(sender, ".")
	node := NodeID(s.parseUint(sender))
	b := Batch{Node: node, Incarnation: max(1, s.incarnation[node]), MaxVersion: CurrentVersion}
	b.Directory[15] = byte(s.parseUint(cmp.Or(directory, sender)))
	if incarnation != "" {
		b.Incarnation = Incarnation(s.parseUint(incarnation))
	}
	if b.Incarnation > s.incarnation[node] {
		s.incarnation[node], s.number[node] = b.Incarnation, 0
	}
	b.Number = s.number[node] + 1
	if number != "" {
		b.Number = BatchNumber(s.parseUint(number))
	}
	if b.Incarnation == s.incarnation[node] {
		s.number[node] = max(s.number[node], b.Number)
	}
	return b
}

func (s *scenario) addCommand(b *Batch, c *scenariotest.Command) {
	const defaultTTL = 10 * time.Second
	add := func(cmd Command) { b.Commands = append(b.Commands, cmd) }
	switch c.Verb {
	case "acquire":
		a := Acquire{
			Seq: Seq(c.UintArg(0)), Claims: claims(strings.Split(c.Arg(1), ",")...), Wait: c.Flag("wait"),
			TTL: c.Duration("ttl", defaultTTL), MaxHold: c.Duration("max-hold", 0), MaxWaiters: c.Uint("max-waiters", 0),
			RequestID: c.Option("request"), Metadata: c.Option("metadata"),
		}
		a.Claims[0].Mode = Mode(c.Uint("mode", uint64(Exclusive)))
		if c.Flag("no-claims") {
			a.Claims = nil
		}
		add(a)
	case "cancel":
		add(Cancel{Seq: Seq(c.UintArg(0))})
	case "release":
		add(Release{Seq: Seq(c.UintArg(0))})
	case "close":
		add(CloseSession{})
	case "expire":
		e := Expire{TTL: c.Duration("ttl", defaultTTL)}
		_, err := fmt.Sscanf(c.Arg(0), "%d.%d#%d", &e.Node, &e.Incarnation, &e.LastBatch)
		require.NoError(s.t, err)
		add(e)
	case "expire-max-hold":
		var id LeaseID
		_, err := fmt.Sscanf(c.Arg(0), "%d.%d.%d", &id.Node, &id.Incarnation, &id.Seq)
		require.NoError(s.t, err)
		add(ExpireMaxHold{Lease: id})
	case "sweep":
		add(Sweep{Node: NodeID(c.UintArg(0))})
	case "upgrade":
		add(Upgrade{Version: Version(c.UintArg(0))})
	case "unknown":
		add(Unknown{Code: c.UintArg(0), Version: Version(c.UintArg(1))})
	case "max-version":
		b.MaxVersion = Version(c.UintArg(0))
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
	applyChanges(s.stored, s.m.TakeChanges())
	require.Equal(s.t, recordMap(s.m), s.stored, "records at index %d", index)
	return cmp.Or(eventText(events), "(no events)\n")
}

func (s *scenario) parseUint(text string) uint64 {
	n, err := strconv.ParseUint(text, 10, 64)
	require.NoError(s.t, err)
	return n
}
