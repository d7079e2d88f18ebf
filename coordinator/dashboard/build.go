package dashboard

import (
	"encoding/hex"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	rowsPerPage  = 100
	hotShown     = 20
	waitersShown = 200 // on a page of a key
)

// choice is what of the lists somebody wants to see.
type choice struct {
	sort string
	page int // from 1
}

// view builds what the page shows at an instant.
func (d *Dashboard) view(now time.Time, c choice) View {
	v := View{
		At: now.UTC(), Node: Node{Problems: []string{}}, Peers: []Peer{}, Groups: []Group{}, Queues: []Key{},
		WaitsFor: []WaitsFor{}, Leases: Leases{Sort: c.sort, Page: 1, Pages: 1, Rows: []Key{}},
	}
	d.mu.Lock()
	m := &d.memory
	v.Hot, v.Losses, v.Events, v.Trend = m.heat.hottest(now, hotShown), m.losses.newest(), m.events.newest(), m.trend.view(now)
	v.WaitEnds, v.Dropped = maps.Clone(m.waitEnds), m.dropped
	d.mu.Unlock()
	w := d.watched.Load()
	if w == nil {
		v.Node.Problems = append(v.Node.Problems, "the node is not open yet")
		return v
	}
	v.status(w.node.Status(), w.ended())
	v.Node.Watched = seconds(now.Sub(w.since))
	found := d.survey.of(w.node)
	v.Survey = Survey{Age: seconds(max(0, now.Sub(found.at))), Took: seconds(found.took)}
	all := found.leases[c.sort]
	v.Leases.Listed, v.Leases.Pages = len(all), max(1, (len(all)+rowsPerPage-1)/rowsPerPage)
	v.Leases.More = len(all) == listed && v.Totals.Keys > listed
	v.Leases.Page = min(max(1, c.page), v.Leases.Pages)
	for _, k := range all[(v.Leases.Page-1)*rowsPerPage : min(v.Leases.Page*rowsPerPage, len(all))] {
		v.Leases.Rows = append(v.Leases.Rows, d.key(k, found.at))
	}
	for _, k := range found.queues {
		v.Queues = append(v.Queues, d.key(k, found.at))
	}
	v.WaitsFor = waitsFor(w.node, found.queues)
	v.Cycle = hasCycle(v.WaitsFor)
	return v
}

// status shows what the node knows of itself and its groups. ended: it takes no more
// requests.
func (v *View) status(s coordinator.Status, ended bool) {
	n := &v.Node
	n.Open, n.Cluster, n.ID, n.Incarnation = !ended, s.Cluster, uint64(s.NodeID), s.Incarnation
	n.Requests, n.DiskFree = s.Requests, s.DiskFreeBytes
	problem := func(format string, args ...any) { n.Problems = append(n.Problems, fmt.Sprintf(format, args...)) }
	switch {
	case s.Err != nil:
		problem("the node had to stop by itself: %v", s.Err)
	case ended:
		problem("the node is closed, or about to be; this is what it knew last")
	}
	if s.DiskErr != nil {
		problem("%v", s.DiskErr)
	}
	if !s.Admitted {
		problem("not every peer has let this node's directory in yet")
	}
	for _, p := range s.Peers {
		peer := Peer{ID: uint64(p.NodeID), Address: p.Address, Reached: p.Reachable}
		if p.Err != nil {
			peer.Problem = p.Err.Error()
		}
		if !p.Reachable {
			problem("node %d is not reached", p.NodeID)
		}
		v.Peers = append(v.Peers, peer)
	}
	for _, g := range s.Groups {
		if g.Leader == 0 && !ended {
			problem("group %d has no leader", g.Group)
		}
		group := Group{
			ID: g.Group, Leader: uint64(g.Leader), Term: g.Term, Applied: g.AppliedIndex, Applying: seconds(g.ApplyDuration),
			Leases: g.Leases, Waiters: g.Waiters, LongestQueue: g.LongestQueue, Nodes: []Heard{},
		}
		for _, h := range g.Sessions {
			group.Nodes = append(group.Nodes, Heard{uint64(h.NodeID), h.Incarnation != 0, seconds(h.SinceRenewal), h.Closed})
		}
		v.Groups = append(v.Groups, group)
		v.Totals.Leases += g.Leases
		v.Totals.Waiters += g.Waiters
		v.Totals.Keys += g.Keys
	}
}

// key shows a key as of an instant.
func (d *Dashboard) key(k coordinator.KeyState, at time.Time) Key {
	row := Key{
		Key: strings.ToValidUTF8(k.Key, "\uFFFD"), KeyHex: hex.EncodeToString([]byte(k.Key)), Group: k.Group, Waiters: k.Waiters,
		Queue: d.line(k.Queue, 1, at),
	}
	if h := k.Holder; h != nil {
		row.Held, row.Holder, row.Token = true, uint64(h.Node), h.Token.String()
		row.Age, row.TTL, row.Left = seconds(max(0, at.Sub(h.Since))), seconds(k.TTL), seconds(k.Remaining)
		row.Request = h.RequestID
		row.Meta = d.metadata(h.Metadata)
	}
	return row
}

// line shows waiters, of which the first has a place in line.
func (d *Dashboard) line(queue []coordinator.Waiter, place int, at time.Time) []Waiter {
	line := make([]Waiter, len(queue))
	for i, w := range queue {
		line[i] = Waiter{
			Place: place + i, Node: uint64(w.Node), Waits: seconds(max(0, at.Sub(w.Since))), Request: w.RequestID,
			Meta: d.metadata(w.Metadata),
		}
	}
	return line
}

func (d *Dashboard) metadata(s string) string {
	if !d.options.ShowMetadata {
		return ""
	}
	return s
}
