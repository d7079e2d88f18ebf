package statemachine

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

var seedFlag = flag.Int64("seed", 0, "seed for randomized tests; 0 picks a new one")

func newSeed() int64 { return cmp.Or(*seedFlag, time.Now().UnixNano()) }

// The machine and the model must agree on events and state after every batch.
func TestMachine_MatchesModel(t *testing.T) {
	seen := make(eventCounts)
	if *seedFlag != 0 {
		runAgainstModel(t, *seedFlag, seen)
		return
	}
	// Fixed seeds keep the coverage check deterministic.
	for seed := range int64(12) {
		runAgainstModel(t, seed+1, seen)
	}
	for _, kind := range []string{
		"applied", "granted", "granted from queue", "queued",
		"rejected superseded", "rejected session closed", "rejected directory mismatch",
		"rejected locked", "rejected queue full", "rejected invalid", "rejected version", "rejected exhausted",
		"ended released", "ended canceled waiting", "ended expired", "ended expired waiting",
		"ended max hold", "ended swept", "ended swept waiting",
		"queued with predecessor", "upgraded with waiters",
	} {
		require.NotZero(t, seen[kind], "event %q never occurred", kind)
	}
	if testutil.ByTier(false, true, true) {
		runAgainstModel(t, 32, seen) // multiples of 32 include a very large batch
	}
	first := newSeed()
	t.Logf("first random seed %d", first)
	for i := range testutil.ByTier[int64](2, 8, 2000) {
		runAgainstModel(t, first+i, seen)
	}
}

func runAgainstModel(t *testing.T, seed int64, seen eventCounts) {
	const replay = "go test ./statemachine -run TestMachine_MatchesModel -seed"
	c := newGenerator(seed)
	m := New(testBootstrap)
	ref := newModel()
	if seed%8 == 1 { // run out of tokens partway through
		m.meta.Counter = token.MaxCounter - 10
		ref.meta.Counter = m.meta.Counter
	}
	stored := make(map[string]string)
	index := Index(0)
	for range 300 {
		index += Index(1 + c.rng.Intn(2))
		b := c.next(m)
		before := m.Meta().Version
		events := m.Apply(index, b)
		seen.add(events)
		if m.Meta().Version > before && m.Stats().Waiters > 0 {
			seen["upgraded with waiters"]++
		}
		require.Equal(t, eventText(ref.apply(index, b)), eventText(events), "%s %d: events at index %d", replay, seed, index)
		require.Equal(t, ref.events, events, "%s %d: events at index %d", replay, seed, index)
		require.Equal(t, ref.dump(), dump(t, m), "%s %d: state at index %d", replay, seed, index)
		require.NoError(t, m.Check(), "%s %d: index %d", replay, seed, index)
		if c.rng.Intn(4) == 0 {
			applyChanges(stored, m.TakeChanges())
			require.Equal(t, recordMap(m), stored, "%s %d: records at index %d", replay, seed, index)
		}
	}
}

// eventCounts counts events by kind.
type eventCounts map[string]int

func (s eventCounts) add(events []Event) {
	ended := 0
	for _, e := range events {
		switch e := e.(type) {
		case Applied:
			s["applied"]++
		case BatchRejected:
			s["rejected "+e.Reason.String()]++
		case Granted:
			s["granted"]++
			if ended > 0 {
				s["granted from queue"]++
			}
		case Queued:
			s["queued"]++
			if e.Predecessor != 0 {
				s["queued with predecessor"]++
			}
		case CommandRejected:
			s["rejected "+e.Reason.String()]++
		case Ended:
			ended++
			s["ended "+e.Reason.String()+textIf(" waiting", e.Waiting)]++
		}
	}
}

// generator produces random batches from three nodes, with restarts, duplicates,
// gaps, closed sessions and expiries. It uses few keys to force conflicts.
type generator struct {
	rng         *rand.Rand
	incarnation map[NodeID]Incarnation
	number      map[NodeID]BatchNumber
	seq         map[NodeID]Seq
	sent        []Batch
	largeBatch  bool // generate one very large batch
}

func newGenerator(seed int64) *generator {
	return &generator{
		rng:         rand.New(rand.NewSource(seed)),
		largeBatch:  seed%32 == 0,
		incarnation: make(map[NodeID]Incarnation), number: make(map[NodeID]BatchNumber), seq: make(map[NodeID]Seq),
	}
}

// next returns a batch. It inspects m to choose targets for leader commands.
func (g *generator) next(m *Machine) Batch {
	b := g.generate(m)
	g.sent = append(g.sent, b)
	return b
}

func (g *generator) generate(m *Machine) Batch {
	switch n := g.rng.Intn(100); {
	case n < 5 && len(g.sent) > 0: // duplicate a recent batch
		return g.sent[len(g.sent)-1-g.rng.Intn(min(20, len(g.sent)))]
	case n < 25:
		return g.leaderBatch(m)
	}
	node := NodeID(1 + g.rng.Intn(3))
	known, _ := m.Session(node)
	if g.incarnation[node] == 0 || g.rng.Intn(60) == 0 || known.Closed && g.rng.Intn(2) == 0 {
		g.incarnation[node]++
		g.number[node], g.seq[node] = 0, 0
	}
	g.number[node] += BatchNumber(1 + g.rng.Intn(8)/7)
	b := Batch{
		Node: node, Incarnation: g.incarnation[node], Number: g.number[node],
		MaxVersion: CurrentVersion, WallTime: int64(g.rng.Intn(3)),
	}
	b.Directory[0] = byte(node)
	g.corruptHeader(&b)
	n := g.rng.Intn(5)
	if g.largeBatch && len(g.sent) > 50 { // more requests than one Expire can end
		n = MaxExpiriesPerEntry + 300
		g.largeBatch = false
	}
	for range n {
		b.Commands = append(b.Commands, g.command(node, n > 100))
	}
	return b
}

// corruptHeader occasionally alters a header field of b.
func (g *generator) corruptHeader(b *Batch) {
	switch g.rng.Intn(100) {
	case 0:
		b.Directory[0] = 99
	case 1:
		b.Incarnation -= Incarnation(g.rng.Intn(2))
	case 2:
		b.Number = BatchNumber(g.rng.Intn(int(b.Number) + 1))
	case 3:
		b.Node = 9
	case 4:
		b.MaxVersion = Version(g.rng.Intn(3))
	}
}

func (g *generator) command(node NodeID, many bool) Command {
	known := Seq(1 + g.rng.Int63n(int64(g.seq[node])+1))
	switch n := g.rng.Intn(100); {
	case n < 55 || many:
		return g.acquire(node, many)
	case n < 70:
		return Cancel{Seq: known}
	case n < 94:
		return Release{Seq: known}
	case n < 95:
		if g.rng.Intn(4) == 0 {
			return CloseSession{}
		}
		return Sweep{Node: node}
	case n < 96:
		return Unknown{Code: uint64(g.rng.Intn(3) * 40), Version: 1 + CurrentVersion}
	}
	g.seq[node]++
	return Release{Seq: g.seq[node]}
}

func (g *generator) acquire(node NodeID, many bool) Acquire {
	g.seq[node]++
	a := Acquire{
		Seq: g.seq[node], Wait: g.rng.Intn(4) > 0, TTL: time.Duration(1 + g.rng.Intn(3)),
		MaxHold: time.Duration(max(0, g.rng.Intn(4)-2)), MaxWaiters: uint64(max(0, g.rng.Intn(10)-6)),
	}
	letters := "abcdefgh"
	for i := g.rng.Intn(len(letters)); i < len(letters) && len(a.Claims) < 4; i += 1 + g.rng.Intn(6) {
		a.Claims = append(a.Claims, Claim{Key: letters[i : i+1], Mode: Exclusive})
	}
	if many {
		a.MaxWaiters = 0
		if g.rng.Intn(10) > 0 {
			a.Claims = []Claim{{Key: fmt.Sprintf("k%d", a.Seq%1250), Mode: Exclusive}}
		}
	}
	if g.rng.Intn(10) == 0 {
		a.RequestID, a.Metadata = "r", "m"
	}
	switch g.rng.Intn(100) {
	case 0:
		a.Claims = append(a.Claims, a.Claims[0])
	case 1:
		a.Claims = nil
	case 2:
		a.TTL = 0
	case 3:
		a.MaxHold = -1
	case 4:
		slices.Reverse(a.Claims)
	case 5:
		a.Seq = Seq(g.rng.Int63n(int64(a.Seq)))
	case 6:
		a.Claims[0].Mode = 0
	case 7:
		a.Claims[0].Key = ""
	}
	return a
}

func (g *generator) leaderBatch(m *Machine) Batch {
	p := m.Sessions()[g.rng.Intn(3)]
	commands := []Command{
		Expire{Node: p.Node, Incarnation: p.Incarnation, LastBatch: p.LastBatch, TTL: time.Duration(g.rng.Intn(4))},
		Sweep{Node: p.Node},
	}
	switch g.rng.Intn(8) {
	case 0:
		commands[0] = Expire{Node: p.Node, Incarnation: p.Incarnation, LastBatch: p.LastBatch - 1, TTL: 5}
	case 1:
		commands[0] = Expire{Node: p.Node, Incarnation: p.Incarnation - 1, LastBatch: p.LastBatch, TTL: 5}
	case 2:
		commands = append(commands, Upgrade{Version: Version(g.rng.Intn(3))}, Cancel{Seq: 1}, Sweep{Node: 9}, Expire{Node: 9})
	}
	leases, waiters := m.Owned(p.Node, p.Incarnation)
	if len(leases) > 0 {
		commands = append(commands, ExpireMaxHold{Lease: leases[g.rng.Intn(len(leases))].ID})
	}
	if len(waiters) > 0 {
		commands = append(commands, ExpireMaxHold{Lease: waiters[0].ID})
	}
	if len(leases) > MaxExpiriesPerEntry && g.rng.Intn(2) == 0 {
		return Batch{Commands: []Command{Expire{Node: p.Node, Incarnation: p.Incarnation, LastBatch: p.LastBatch, TTL: 3}}}
	}
	if g.rng.Intn(4) > 0 {
		commands = commands[g.rng.Intn(len(commands)):][:1]
	}
	return Batch{Commands: commands}
}
