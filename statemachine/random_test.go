package statemachine

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand"
	"slices"
	"strings"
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
		"session opened", "session rejected", "session deleted", "session reclaimed", "batch of deleted session",
		"rejected locked", "rejected queue full", "rejected invalid", "rejected version", "rejected exhausted",
		"ended released", "ended canceled waiting", "ended expired", "ended expired waiting",
		"ended max hold", "ended closed", "ended closed waiting",
		"queued with predecessor", "rejected quota", "rejected mismatch", "contended", "revoked",
		"ended abandoned", "ended revoked", "ended revoked waiting", "stopped minimum hold", "stopped lock-delay",
		"several readers", "several permit holders", "upgraded",
		"extended", "stopped detached lock",
		"quota of sessions", "quota of bytes", "quota of bytes of a member", "quota of bytes filled by another",
	} {
		require.NotZero(t, seen[kind], "event %q never occurred", kind)
	}
	if testutil.ByTier(false, true, true) {
		// Only these seeds can reach this case; see generator.largeClose.
		const rare = "closed with requests left"
		for seed := int64(32); seed < 10*64 && seen[rare] == 0; seed += 64 {
			runAgainstModel(t, seed, seen)
		}
		require.NotZero(t, seen[rare], "event %q never occurred", rare)
	}
	first := newSeed()
	t.Logf("first random seed %d", first)
	for i := range testutil.ByTier[int64](1, 8, 400) {
		runAgainstModel(t, first+i, seen)
	}
}

func runAgainstModel(t *testing.T, seed int64, seen eventCounts) {
	const replay = "go test ./statemachine -run TestMachine_MatchesModel -seed"
	c := newGenerator(seed)
	m := New(testBootstrap)
	ref := newModel()
	holders := make(map[string][]Holder) // as a watcher sees them
	if seed%8 == 1 {                     // run out of tokens partway through
		m.meta.Counter = uint64(token.Max) - 10
		ref.meta.Counter = m.meta.Counter
	}
	index := Index(0)
	for range 300 {
		index += Index(1 + c.rng.Intn(2))
		b := c.next(m)
		if c.rng.Intn(20) == 0 {
			b.RaiseCounter = uint64(c.rng.Intn(1000))
		}
		if _, exists := m.Session(b.Session); b.Session != 0 && !exists {
			seen["batch of deleted session"]++
		}
		var changed []string
		m.OnHoldersChange(func(key string) { changed = append(changed, key) })
		events := m.Apply(index, b)
		for _, key := range changed {
			summary, _ := m.KeySummary(key, 0)
			if holders[key] = summary.Holders; len(summary.Holders) > 1 {
				seen[map[Mode]string{Shared: "several readers", Semaphore: "several permit holders"}[summary.Holders[0].Mode]]++
			}
		}
		seen.add(events)
		if s, _ := m.Session(b.Session); s.Closed {
			seen["closed with requests left"]++
		}
		require.Equal(t, eventText(ref.apply(index, b)), eventText(events), "%s %d: events at index %d", replay, seed, index)
		require.Equal(t, ref.events, events, "%s %d: events at index %d", replay, seed, index)
		require.Equal(t, ref.dump(), dump(t, m), "%s %d: state at index %d", replay, seed, index)
		require.Equal(t, ref.traffic, m.Traffic(), "%s %d: traffic at index %d", replay, seed, index)
		require.NoError(t, m.Check(), "%s %d: index %d", replay, seed, index)
		require.Equal(t, append([]TimerStarted(nil), ref.timers...), m.Timers(), "%s %d: timers at index %d", replay, seed, index)
		for key := range strings.SplitSeq(lockKeys+semaphoreKeys, "") {
			require.Equal(t, ref.holders(key), holders[key], "%s %d: holders of %q at index %d", replay, seed, key, index)
		}
		if c.rng.Intn(16) == 0 {
			var err error
			m, err = Load(testBootstrap, m.Snapshot())
			require.NoError(t, err, "%s %d: load at index %d", replay, seed, index)
		}
	}
	seen["upgraded"] += int(m.Meta().Version - CurrentVersion)
}

// eventCounts counts events by kind.
type eventCounts map[string]int

func (s eventCounts) add(events []Event) {
	ended := 0
	for _, e := range events {
		switch e := e.(type) {
		case Applied:
			s["applied"]++
		case SessionOpened:
			s["session opened"]++
			s["session reclaimed"] += len(only[SessionDeleted](events))
		case SessionRejected:
			s["session rejected"]++
		case SessionDeleted:
			s["session deleted"]++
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
			if q := e.Quota; q != nil {
				s[fmt.Sprint("quota of ", q.Resource, textIf(" of a member", !q.Tenant.IsClient()), textIf(" filled by another", q.LargestUsed > 0))]++
			}
		case Contended:
			s["contended"]++
		case Revoked:
			s["revoked"]++
		case TimerStarted:
			s["extended"] += int(e.Extensions)
		case TimerStopped:
			s["stopped "+e.Kind.String()]++
		case Ended:
			ended++
			s["ended "+e.Reason.String()+textIf(" waiting", e.Waiting)]++
		}
	}
}

// generator produces random batches from two members and three clients, with
// restarts, duplicates, gaps, closed sessions and expiries. It uses few keys and
// low limits to force conflicts.
type generator struct {
	rng     *rand.Rand
	senders [5]sender
	owners  uint64 // number of owners so far
	sent    []Batch
	// largeBatch adds one batch with more requests than one entry can end. If
	// largeClose is set, that batch also closes the session.
	largeBatch, largeClose bool
}

// The generator uses each letter as a key.
const lockKeys, semaphoreKeys = "abcdefgh", "st"

// sender is one run of a process.
type sender struct {
	owner   Owner
	session SessionID // may have been deleted
	number  BatchNumber
	seq     Seq
}

func newGenerator(seed int64) *generator {
	return &generator{rng: rand.New(rand.NewSource(seed)), largeBatch: seed%32 == 0, largeClose: seed%64 == 32}
}

// next returns a batch. It inspects m to choose targets for control commands.
func (g *generator) next(m *Machine) Batch {
	b := g.generate(m)
	g.sent = append(g.sent, b)
	return b
}

func (g *generator) generate(m *Machine) Batch {
	switch n := g.rng.Intn(100); {
	case n < 5 && len(g.sent) > 0: // duplicate a recent batch
		return g.sent[len(g.sent)-1-g.rng.Intn(min(20, len(g.sent)))]
	case n < 25 && len(m.ActiveSessions()) > 0:
		return g.controlBatch(m)
	case n < 35 && len(m.Timers()) > 0:
		return Batch{Commands: []Command{g.advanceTimer(m.Timers()), g.advanceTimer(m.Timers())}}
	case n >= 35 && n < 45:
		return Batch{Commands: g.detachCommands(m)}
	}
	i := g.rng.Intn(len(g.senders))
	s, member := &g.senders[i], i < 2
	if s.owner == (Owner{}) || g.rng.Intn(40) == 0 { // restart
		g.owners++
		*s = sender{owner: owner(g.owners)}
	}
	switch id := m.SessionState(s.owner).Session; {
	case id == 0 && (s.session == 0 || g.rng.Intn(2) == 0):
		if member {
			return g.open(s.owner, Process{Node: NodeID(i + 1)})
		}
		return g.open(s.owner, Process{Client: fmt.Sprint("app", g.rng.Intn(2)), Instance: fmt.Sprint(i), Admin: g.rng.Intn(4) == 0})
	case id != 0 && id != s.session:
		*s = sender{owner: s.owner, session: id}
	}
	s.number += BatchNumber(1 + g.rng.Intn(8)/7)
	b := Batch{Session: s.session, Owner: s.owner, Number: s.number, WallTime: int64(g.rng.Intn(3))}
	b.Nonces = []Nonce{Nonce(b.Number), Nonce(b.Number - 1)}
	if b.Number%16 == 0 {
		b.Nonces[1] = 0 // from a clone
	}
	if g.largeBatch && member && len(g.sent) > 50 {
		g.largeBatch = false
		for range MaxExpiriesPerEntry + 300 {
			b.Commands = append(b.Commands, g.acquire(s, true))
		}
		if g.largeClose {
			b.Commands = append(b.Commands, CloseSession{})
		}
		return b
	}
	switch g.rng.Intn(50) {
	case 0:
		b.Owner = g.senders[g.rng.Intn(len(g.senders))].owner
	case 1:
		b.Number = BatchNumber(g.rng.Intn(int(b.Number) + 1))
	}
	for _, r := range m.SessionState(s.owner).Requests {
		mayBeTentative := r.Token != 0 && g.rng.Intn(32) == 0
		if mayBeTentative {
			b.Commands = append(b.Commands, ConfirmUse{Seq: r.Seq})
		}
	}
	for range g.rng.Intn(5) {
		b.Commands = append(b.Commands, g.command(s))
	}
	return b
}

func (g *generator) open(o Owner, p Process) Batch {
	c := OpenSession{Owner: o, Process: p, MaxSessions: uint64(2 + g.rng.Intn(4)), MaxBytes: uint64(g.rng.Intn(3) * 8000)}
	if !p.IsClient() {
		c.MaxBytes /= 8 // only delays count
	}
	switch g.rng.Intn(30) {
	case 0:
		return Batch{Commands: []Command{c, c}}
	case 1:
		c.Process.Node ^= 1
	}
	return Batch{Commands: []Command{c}}
}

func (g *generator) command(s *sender) Command {
	known := Seq(1 + g.rng.Int63n(int64(s.seq)+1))
	switch n := g.rng.Intn(100); {
	case n < 55:
		return g.acquire(s, false)
	case n < 70:
		return Cancel{Seq: known}
	case n < 93:
		return Release{Seq: known, Abandoned: n < 77}
	case n < 94:
		return CloseSession{}
	case n < 95:
		return Expire{Session: s.session, LastBatch: s.number, TTL: 5}
	case n < 96:
		return Unknown{Code: uint64(g.rng.Intn(3) * 40), Version: 1 + CurrentVersion}
	case n < 98:
		return ConfirmUse{Seq: known}
	}
	s.seq++
	return Release{Seq: s.seq}
}

func (g *generator) acquire(s *sender, many bool) Acquire {
	s.seq++
	a := Acquire{
		Seq: s.seq, Wait: g.rng.Intn(4) > 0, TTL: time.Duration(1 + g.rng.Intn(3)),
		MaxHold: time.Duration(max(0, g.rng.Intn(4)-2)), MaxWaiters: uint64(max(0, g.rng.Intn(10)-6)),
	}
	a.MinHold, a.LockDelay = time.Duration(max(0, g.rng.Intn(16)-12)), time.Duration(max(0, g.rng.Intn(10)-7))
	letters, modes := lockKeys, []Mode{Exclusive}
	switch g.rng.Intn(5) {
	case 0:
		letters, modes = semaphoreKeys, []Mode{Semaphore}
		a.Permits, a.Capacity = uint32(1+g.rng.Intn(3)), uint32(3+g.rng.Intn(4))
	case 1, 2:
		modes = []Mode{Exclusive, Shared, Shared, Shared}
	}
	if g.rng.Intn(50) == 0 { // so that locks and semaphores meet
		letters = semaphoreKeys
	}
	for i := g.rng.Intn(len(letters)); i < len(letters) && len(a.Claims) < 4; i += 1 + g.rng.Intn(6) {
		a.Claims = append(a.Claims, Claim{Key: letters[i : i+1], Mode: modes[g.rng.Intn(len(modes))]})
	}
	if many {
		a.MaxWaiters = 0
		if g.rng.Intn(10) > 0 {
			a.Claims = []Claim{{Key: fmt.Sprintf("k%d", a.Seq%1250), Mode: modes[0]}}
		}
	}
	if g.rng.Intn(10) == 0 {
		a.RequestID, a.Metadata, a.Trace = "r", "m", "t"
	}
	if g.rng.Intn(10) == 0 {
		a.Holding, a.Nested = []LeaseRef{{2, leaseID(s.session, 1)}}, a.Wait
		a.Tentative = !a.Wait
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
	case 8:
		a.Permits = uint32(g.rng.Intn(2) * 6)
	case 9:
		a.Claims[0].Key = "a" // may mix a semaphore with locks
	}
	return a
}

// detachCommands returns a command for the first request of each key. Some have a wrong field.
func (g *generator) detachCommands(m *Machine) (commands []Command) {
	for _, front := range m.sortedKeys() {
		r := front.request
		lock := DetachedLock{Key: front.name, Token: token.Token(r.ticket)}
		c := Detach{lock, r.id(), r.bucket.session.Owner, time.Duration(g.rng.Intn(6))}
		switch g.rng.Intn(16) {
		case 0:
			c.Key = "a"
		case 1:
			c.Token--
		case 2:
			c.Digest[0]++
		case 3:
			c.Owner[0]++
		}
		choices := []Command{c, c, ExtendDetached{c.DetachedLock, c.Duration}, ReleaseDetached{c.DetachedLock}}
		commands = append(commands, choices[g.rng.Intn(len(choices))])
	}
	return commands
}

func (g *generator) advanceTimer(timers []TimerStarted) Command {
	timer := timers[g.rng.Intn(len(timers))]
	c := AdvanceTimer{Timer: timer.Timer, Extensions: timer.Extensions}
	switch g.rng.Intn(12) {
	case 0:
		c.Token--
	case 1:
		c.Lease.Seq++
	case 2:
		c.Kind = TimerKind(g.rng.Intn(6))
	case 3, 4, 5:
		c.Remaining = time.Duration(g.rng.Intn(5) - 1)
	default:
		return c.Command(uint64(g.rng.Intn(int(timer.Extensions) + 1)))
	}
	return c
}

func (g *generator) controlBatch(m *Machine) Batch {
	active := m.ActiveSessions()
	s := active[g.rng.Intn(len(active))]
	requests := m.SessionState(s.Owner).Requests
	commands := []Command{
		Expire{Session: s.ID, LastBatch: s.LastBatch, TTL: time.Duration(g.rng.Intn(5))},
		ExpireMaxHold{Lease: leaseID(s.ID, requests[g.rng.Intn(len(requests))].Seq)},
	}
	switch g.rng.Intn(8) {
	case 0:
		commands[0] = Expire{Session: s.ID, LastBatch: s.LastBatch - 1, TTL: 5}
	case 1:
		commands = append(commands, Upgrade{Version: testVersion - Version(g.rng.Intn(2))}, Cancel{Seq: 1}, Expire{Session: s.ID + 1})
	case 2:
		commands = append(commands, SetCatalog{Version: m.Catalog().Version + uint64(g.rng.Intn(2)), Data: fmt.Sprint(len(g.sent))})
	case 3, 4:
		r := m.find(commands[1].(ExpireMaxHold).Lease)
		commands[1] = Revoke{r.claims()[0].name, token.Token(r.ticket) - token.Token(g.rng.Intn(4)/3), Revocation{"admin", fmt.Sprint(len(g.sent))}, g.rng.Intn(3) == 0}
	case 5:
		if delays := m.sortedDelays(); len(delays) > 0 {
			r := delays[g.rng.Intn(len(delays))]
			commands[1] = Revoke{Key: r.claims()[0].name, Token: r.token, EndDelay: g.rng.Intn(4) > 0}
		}
	}
	if g.rng.Intn(4) > 0 {
		commands = commands[g.rng.Intn(len(commands)):][:1]
	}
	return Batch{Commands: commands}
}
