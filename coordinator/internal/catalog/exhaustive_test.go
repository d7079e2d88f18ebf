package catalog

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// TestExchanges_Exhaustive visits every order of a few faults, plans, catch-ups and Raft steps, in
// a group of three among the four members of a cluster that is growing to six. The model checks its
// invariants at each commit. Wherever only a fault could follow, an operator must be able to make
// the cluster converge, unless it has lost its quorum.
//
// A lost message is a move that is not made. Late and repeated messages are moves from an earlier
// catalog or from earlier reports. A history can remember one such view, at any point.
func TestExchanges_Exhaustive(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 3)
	c.join(4)
	c.settle()
	explore(t, &exploration{cluster: c, faults: testutil.ByTier(1, 1, 2), mayRemember: true})
	if testutil.ByTier(false, false, true) { // a shrink to three can then move all replicas at once
		explore(t, &exploration{cluster: newCluster(t, 1, 6, 1, 3), faults: 1, mayRemember: true})
	}
}

// TestSpares_Exhaustive is like TestExchanges_Exhaustive for three members and a spare. Processes
// can also be told to stop, and then exit as soon as they may.
func TestSpares_Exhaustive(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	c.startEmpty(4)
	c.sync()
	explore(t, &exploration{cluster: c, faults: testutil.ByTier(2, 2, 3)})
	explore(t, &exploration{cluster: c, faults: testutil.ByTier(1, 1, 2), mayRemember: true})
}

func explore(t *testing.T, first *exploration) {
	seen := map[string]bool{first.key(): true}
	converged := 0
	for stack := []*exploration{first.clone()}; len(stack) > 0; {
		e := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		for _, move := range e.moves() {
			next := e.clone()
			if !move(next) {
				continue
			}
			next.deliverAll()
			if key := next.key(); !seen[key] {
				seen[key] = true
				stack = append(stack, next)
			}
		}
		if e.late == nil && !e.round() && e.heal() {
			e.checkConverged()
			converged++
		}
	}
	t.Logf("%d states, of which %d were healed", len(seen), converged)
	first.check(converged > 0, "no state converged")
}

// exploration is a state of TestExchanges_Exhaustive.
type exploration struct {
	*cluster
	faults      int // that may still occur
	mayRemember bool
	late        *view
}

// view is what a planner or a leader acts on.
type view struct {
	catalog *Catalog
	reports Reports
	key     string
}

// moves returns the changes that may be possible. Each reports whether it was.
func (e *exploration) moves() []func(*exploration) bool {
	reports := e.reports()
	raft := e.rafts[0]
	moves := []func(*exploration) bool{func(e *exploration) bool { return e.planOverdue(reports) }}
	views := []view{{catalog: e.Catalog, reports: reports}}
	if late := e.late; late != nil {
		views = append(views, *late, view{catalog: late.catalog, reports: reports}, view{catalog: e.Catalog, reports: late.reports})
		moves = append(moves, func(e *exploration) bool {
			e.late = nil // old and new reports could otherwise undo each other's plans forever
			return e.planOverdue(late.reports)
		})
	}
	if e.mayRemember {
		moves = append(moves, func(e *exploration) bool {
			e.late = &view{e.Catalog, reports, e.key()}
			e.mayRemember = false
			return true
		})
	}
	for _, v := range views {
		// No replica is the leader, so that a step removes any voter as another leader would.
		moves = append(moves, func(e *exploration) bool { return e.prepare(0, v.catalog, 0, raft.Membership, v.reports)() })
	}
	for _, id := range raft.Learners {
		moves = append(moves, func(e *exploration) bool {
			e.rafts[0].caughtUp[id] = true
			return e.elect(0) && e.running(0, id)
		})
	}
	for node, d := range e.up {
		if d.Stopping && e.HandoverProblem(node, reports) == "" {
			moves = append(moves, func(e *exploration) bool {
				hadQuorum := e.elect(0)
				delete(e.up, node)
				e.check(e.elect(0) || !hadQuorum, "a handover has cost the quorum")
				return true
			})
		}
	}
	if e.faults == 0 {
		return moves
	}
	for node := NodeID(2); node <= 4; node++ { // node 1 is like nodes 2 and 3
		for _, fault := range []func(*exploration){
			func(e *exploration) { delete(e.up, node) },
			func(e *exploration) { e.startEmpty(node) },
			func(e *exploration) { e.up[node] = e.disks[node][0] },
			func(e *exploration) {
				if d := e.up[node]; d != nil {
					d.Stopping = !d.Stopping // or it restarts
					d.Ephemeral = true       // otherwise it may exit although the quorum needs it
				}
			},
			func(e *exploration) { _ = e.leave(node) }, // either change may be refused
		} {
			moves = append(moves, func(e *exploration) bool {
				before := e.key()
				fault(e)
				changed := e.key() != before
				e.faults--
				return changed
			})
		}
	}
	return moves
}

// planOverdue plans as if every outage had lasted long enough.
func (e *exploration) planOverdue(reports Reports) bool {
	return e.commit(e.Catalog, e.Plan(reports, Times{Waited: time.Hour, Held: e.outages(reports)}))
}

func (e *exploration) deliverAll() {
	for node := range e.up {
		e.deliver(node, e.Catalog)
	}
	e.elect(0)
}

// key identifies the state, except for its leader and its record of past events.
func (e *exploration) key() string {
	key := fmt.Sprint(e.faults, e.mayRemember, e.Size, e.Members, e.ChosenLast, e.Groups, e.rafts[0].Membership, e.rafts[0].caughtUp)
	for _, node := range slices.Sorted(maps.Keys(e.up)) {
		key += fmt.Sprint(e.up[node].Store, e.up[node].WasAdmitted, e.up[node].Stopping)
	}
	if e.late != nil {
		key += e.late.key
	}
	return key
}

func (e *exploration) clone() *exploration {
	c := *e.cluster
	c.rng = rand.New(rand.NewPCG(1, 0))
	c.machine = statemachine.New(statemachine.Bootstrap{Group: StorageGroup})
	c.trace = slices.Clip(c.trace)
	c.disks = map[NodeID][]*disk{}
	c.up = map[NodeID]*disk{}
	for node, disks := range e.disks {
		for _, d := range disks {
			copied := *d
			c.disks[node] = append(c.disks[node], &copied)
			if e.up[node] == d {
				c.up[node] = &copied
			}
		}
	}
	raft := *e.rafts[0]
	raft.caughtUp = maps.Clone(raft.caughtUp)
	c.rafts = []*raftGroup{&raft}
	next := *e
	next.cluster = &c
	return &next
}
