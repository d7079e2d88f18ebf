package catalog

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// TestRecovery_Exhaustive visits every order of rounds, decisions and faults among three or four
// processes on ephemeral storage. The seeds list them all. It checks that:
//
//   - no two clusters ever have a majority of their stores, and a new one waits;
//   - no process decides that a cluster is lost while any has such a majority;
//   - from every state, rounds alone lead to one cluster that has all processes.
//
// A round may miss any set of processes, which covers partitions and crashes. Among three
// processes, its decision may be carried out arbitrarily late; among four, that would take too many
// states. No decision waits for RetireAfter, which is needed only against stale seeds. The faults
// replace a process with an empty one, exchange a member, or deliver an order to one process.
// Promises are collected in one step here; see TestPromises_Exhaustive.
func TestRecovery_Exhaustive(t *testing.T) {
	for processes, faults := range map[int]int{3: testutil.ByTier(1, 1, 2), 4: testutil.ByTier(1, 1, 2)} {
		m := &recoveryModel{t: t, size: processes, catalogs: map[string]*Catalog{}, orders: map[string]*Order{}, heals: map[recoveryState]bool{}}
		start := recoveryState{faults: faults}
		for i := range processes {
			start.processes[i].node = NodeID(10 + i)
		}
		seen := map[recoveryState]bool{start: true}
		for queue := []recoveryState{start}; len(queue) > 0; queue = queue[1:] {
			s := queue[0]
			require.LessOrEqual(t, len(m.working(s)), 1, "%+v", s)
			m.requireHeals(s, 0)
			for _, next := range m.successors(s) {
				if processes > minReplicas {
					for i := range processes {
						next.processes[i].carryOut()
					}
				}
				if !seen[next] {
					seen[next] = true
					queue = append(queue, next)
				}
			}
		}
		t.Logf("%d processes, %d faults: %d states, %d recoveries", processes, faults, len(seen), m.recoveries)
		require.Positive(t, m.recoveries)
	}
}

type recoveryModel struct {
	t    *testing.T
	size int
	// catalogs and orders give equal values one address, so that states can be compared.
	catalogs   map[string]*Catalog
	orders     map[string]*Order
	heals      map[recoveryState]bool
	recoveries int
}

type recoveryState struct {
	processes [4]modelProcess
	faults    int // that may still occur
}

type modelProcess struct {
	node       NodeID
	stores     int // that it has retired
	catalog    *Catalog
	retired    Retirement
	promisedTo NodeID
	decided    Decision // and not yet carried out
}

func intern[T any](known map[string]*T, value *T) *T {
	key := fmt.Sprint(value)
	if known[key] == nil {
		known[key] = value
	}
	return known[key]
}

func (p modelProcess) answer() Answer {
	a := emptyAnswer(p.node)
	a.Config.Groups = 1
	a.Report.Store = StoreID(fmt.Sprint(p.node, "-", p.stores))
	a.Catalog = p.catalog
	if p.retired != (Retirement{}) {
		a.Retired = &p.retired
	}
	return a
}

func (p *modelProcess) carryOut() {
	d := p.decided
	remembered := p.answer().Remembered()
	p.decided = Decision{}
	if d.Retire != "" {
		p.stores++
		p.catalog = nil
		p.retired = Retirement{Catalog: remembered, Order: d.Order}
	}
	if d.Join != nil {
		*p = modelProcess{node: p.node, stores: p.stores, catalog: d.Join}
	}
}

// working returns the newest catalog of each cluster in which a majority of the voters have their
// stores.
func (m *recoveryModel) working(s recoveryState) []*Catalog {
	all := m.round(s, 0)
	return slices.DeleteFunc(all.clusters(), func(c *Catalog) bool {
		return !majority(c.Groups[0].Replicas, func(r Replica) bool {
			return all.any(func(a Answer) bool { return a.in(c) && a.Report.Store == r.Store })
		})
	})
}

// round returns a round without the answers of the processes in the bit set missed.
func (m *recoveryModel) round(s recoveryState, missed int) (r Round) {
	for i, p := range s.processes[:m.size] {
		r.Lookup.Addresses = append(r.Lookup.Addresses, address(p.node))
		if missed&(1<<i) == 0 {
			r.Answers = append(r.Answers, p.answer())
		}
	}
	return r
}

// ask returns the state after process i has made a round.
func (m *recoveryModel) ask(s recoveryState, i, missed int) recoveryState {
	p := &s.processes[i]
	r := m.round(s, missed)
	p.decided, _ = r.decide(p.answer())
	p.decided.Order = intern(m.orders, p.decided.Order)
	if p.decided.Retire == CauseLost && r.order() == nil {
		require.Empty(m.t, m.working(s), "%+v", s)
	}
	if p.decided != (Decision{}) || p.catalog != nil {
		return s
	}
	proposing := func(other modelProcess) bool { return other.node == p.promisedTo && other.decided.Join != nil }
	if !slices.ContainsFunc(s.processes[:], proposing) {
		p.promisedTo = 0
	}
	refuses := func(other modelProcess) bool { return other.promisedTo != 0 && other.promisedTo != p.node }
	c, err := r.Propose(p.node)
	if err != nil || slices.ContainsFunc(s.processes[:], refuses) {
		return s
	}
	require.Greater(m.t, c.Wait, c.MaxTTL)
	for _, old := range r.clusters() {
		require.True(m.t, c.Supersedes(old))
		m.recoveries++
	}
	c.Wait = 0
	p.decided.Join = intern(m.catalogs, c)
	for j := range m.size {
		s.processes[j].promisedTo = p.node
	}
	return s
}

func (m *recoveryModel) successors(s recoveryState) (all []recoveryState) {
	fault := func(change func(next *recoveryState)) {
		if next := s; s.faults > 0 {
			next.faults--
			change(&next)
			all = append(all, next)
		}
	}
	for i, p := range s.processes[:m.size] {
		// The new IDs are alternately below and above the first ones, so that the proposer changes.
		fault(func(next *recoveryState) { next.processes[i] = modelProcess{node: NodeID(s.faults + s.faults%2*20)} })
		if p.decided != (Decision{}) {
			next := s
			next.processes[i].carryOut()
			all = append(all, next)
			continue
		}
		for missed := range 1 << m.size {
			if missed&(1<<i) == 0 {
				all = append(all, m.ask(s, i, missed))
			}
		}
		if p.catalog != nil {
			order := intern(m.orders, &Order{Clusters: []ClusterID{p.catalog.ID}})
			fault(func(next *recoveryState) { next.processes[i].decided = order.Decide(p.answer()) })
		}
		if c := p.catalog; c.IsSpare(p.node) && slices.Contains(m.working(s), c) {
			for replaced := range c.Members {
				fault(func(next *recoveryState) { m.exchange(next, c, replaced, p.answer()) })
			}
		}
	}
	return all
}

// exchange replaces a member of c with a spare. The old member does not learn of that.
func (m *recoveryModel) exchange(s *recoveryState, c *Catalog, replaced int, spare Answer) {
	next := c.next()
	next.Members[replaced] = spare.Report.member(spare.Node)
	next.Groups[0].Replicas[replaced] = Replica{ID: ReplicaID(spare.Node), Store: spare.Report.Store, Voter: true}
	for i, p := range s.processes {
		if p.catalog == c && !next.IsSpare(p.node) {
			s.processes[i].catalog = intern(m.catalogs, next)
		}
	}
}

// requireHeals lets the processes make complete rounds in turn, until nothing changes.
func (m *recoveryModel) requireHeals(s recoveryState, turns int) {
	const maxTurns = 10
	require.Less(m.t, turns, maxTurns, "%+v", s)
	if m.heals[s] {
		return
	}
	next := s
	for i := range m.size {
		next.processes[i].carryOut()
		next = m.ask(next, i, 0)
		next.processes[i].carryOut()
	}
	if next != s {
		m.requireHeals(next, turns+1)
	} else {
		working := m.working(s)
		require.Len(m.t, working, 1, "%+v", s)
		require.False(m.t, m.round(s, 0).any(func(a Answer) bool { return !a.in(working[0]) }), "%+v", s)
	}
	m.heals[s] = true
}
