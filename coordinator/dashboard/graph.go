package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	// queuesShown is the number of queues listed and used for the wait-for graph.
	queuesShown = 30
	// waitersSampled is the number of waiters per queue used for the graph.
	waitersSampled = 1000
	// holdersSampled is the number of holding processes per key used for the graph.
	holdersSampled = 8
	// keysPerEdge is the number of example keys on each edge.
	keysPerEdge = 3
	// edgesShown is the number of edges listed.
	edgesShown = 50
	// nodesDrawn is the number of processes that fit in the drawing.
	nodesDrawn = 8
)

// readQueues reads the keys again, with up to waitersSampled waiters each.
func readQueues(ctx context.Context, c *coordinator.Coordinator, keys []coordinator.KeyState) (queues []coordinator.KeyState, err error) {
	for _, k := range keys {
		if len(k.Queue) < k.Waiters {
			if k, _, err = c.InspectLocal(ctx, k.Key, waitersSampled); err != nil {
				break
			}
		}
		queues = append(queues, k)
	}
	return queues, err
}

func newWaitGraph(queues []coordinator.KeyState) waitGraph {
	type pair struct{ waiter, holder coordinator.Process }
	counts := map[pair]map[string]int{}
	for _, k := range queues {
		// A delay has no edge, because no process can end it.
		var holders []coordinator.Process
		for _, h := range k.Holders {
			if len(holders) < holdersSampled && !slices.Contains(holders, h.Process) {
				holders = append(holders, h.Process)
			}
		}
		for _, holder := range holders {
			for _, w := range k.Queue {
				p := pair{w.Process, holder}
				if counts[p] == nil {
					counts[p] = map[string]int{}
				}
				counts[p][k.Key]++
			}
		}
	}
	edges := make([]waitEdge, 0, len(counts))
	for p, keys := range counts {
		e := waitEdge{Waiter: p.waiter.String(), Holder: p.holder.String()}
		for key, n := range keys {
			e.Requests += n
			e.Keys = append(e.Keys, key)
		}
		slices.SortFunc(e.Keys, func(a, b string) int { return cmp.Or(keys[b]-keys[a], cmp.Compare(a, b)) })
		e.Keys = e.Keys[:min(keysPerEdge, len(e.Keys))]
		edges = append(edges, e)
	}
	slices.SortFunc(edges, func(a, b waitEdge) int {
		return cmp.Or(b.Requests-a.Requests, cmp.Compare(a.Waiter, b.Waiter), cmp.Compare(a.Holder, b.Holder))
	})
	return waitGraph{slices.Clone(edges[:min(edgesShown, len(edges))]), len(edges), hasCycle(edges)}
}

// hasCycle reports whether the graph has a cycle of two or more processes. A process
// has many independent callers, so a cycle does not imply a deadlock.
func hasCycle(edges []waitEdge) bool {
	next := map[string][]string{}
	for _, e := range edges {
		if e.Waiter != e.Holder {
			next[e.Waiter] = append(next[e.Waiter], e.Holder)
		}
	}
	const (
		visiting = 1
		done     = 2
	)
	state := map[string]int{}
	var visit func(string) bool
	visit = func(n string) bool {
		state[n] = visiting
		for _, to := range next[n] {
			if state[to] == visiting || state[to] == 0 && visit(to) {
				return true
			}
		}
		state[n] = done
		return false
	}
	for n := range next {
		if state[n] == 0 && visit(n) {
			return true
		}
	}
	return false
}

// Dimensions of the wait-for graph, in SVG units.
const (
	graphWidth, graphHeight = 520.0, 300.0
	nodeRadius              = 24.0
	graphMargin             = 64.0
)

// graph is the SVG layout of the wait-for graph. Nodes lie on an ellipse, and
// arrows point from waiters to holders.
type graph struct {
	Width, Height float64
	Nodes         []graphNode
	Arrows        []graphArrow
}

type graphNode struct {
	Name  string
	Label string // a member's ID, or a letter for a client
	X, Y  string
}

type graphArrow struct {
	Path  string
	Width string
	X, Y  string // label position
	Label string
	Title string
}

// Letter returns the label of a client in the drawing. It returns "" for members and
// for clients that are not drawn.
func (g graph) Letter(name string) string {
	for _, n := range g.Nodes {
		if n.Name == name && !strings.HasPrefix(name, memberPrefix) {
			return n.Label
		}
	}
	return ""
}

// memberPrefix precedes a member's ID in the result of Process.String.
const memberPrefix = "node "

// newGraph lays out the heaviest edges that connect at most nodesDrawn processes.
func newGraph(all []waitEdge) graph {
	var names []string
	var edges []waitEdge
	for _, e := range all {
		extended := append([]string{e.Waiter, e.Holder}, names...)
		slices.Sort(extended)
		if extended = slices.Compact(extended); len(extended) <= nodesDrawn {
			names, edges = extended, append(edges, e)
		}
	}
	g := graph{Width: graphWidth, Height: graphHeight}
	at := map[string]point{}
	for i, name := range names {
		label, member := strings.CutPrefix(name, memberPrefix)
		if !member {
			label = string(rune('A' + i)) // clients sort first
		}
		angle := 2*math.Pi*float64(i)/float64(len(names)) - math.Pi/2
		at[name] = point{
			graphWidth/2 + (graphWidth/2-graphMargin-nodeRadius)*math.Cos(angle),
			graphHeight/2 + (graphHeight/2-graphMargin)*math.Sin(angle),
		}
		g.Nodes = append(g.Nodes, graphNode{name, label, coord(at[name].x), coord(at[name].y)})
	}
	peak := 1
	for _, e := range edges {
		peak = max(peak, e.Requests)
	}
	for _, e := range edges {
		a := graphArrow{
			Label: fmt.Sprint(e.Requests), Width: coord(1.5 + 3*math.Sqrt(float64(e.Requests)/float64(peak))),
			Title: fmt.Sprintf("%d requests of %s are waiting for %s", e.Requests, e.Waiter, e.Holder),
		}
		if e.Waiter == e.Holder {
			a.loop(at[e.Waiter])
		} else {
			a.curve(at[e.Waiter], at[e.Holder])
		}
		g.Arrows = append(g.Arrows, a)
	}
	return g
}

type point struct{ x, y float64 }

// curve connects two nodes. It bends to one side so that arrows in opposite
// directions do not overlap.
func (a *graphArrow) curve(from, to point) {
	dx, dy := to.x-from.x, to.y-from.y
	length := math.Hypot(dx, dy)
	ux, uy := dx/length, dy/length
	const bend = 26.0
	middle := point{(from.x+to.x)/2 - uy*bend*2, (from.y+to.y)/2 + ux*bend*2}
	start, end := toward(from, middle, nodeRadius), toward(to, middle, nodeRadius+7)
	a.Path = fmt.Sprintf("M%s %s Q%s %s %s %s", coord(start.x), coord(start.y), coord(middle.x), coord(middle.y), coord(end.x), coord(end.y))
	a.X, a.Y = coord((from.x+to.x)/2-uy*(bend+12)), coord((from.y+to.y)/2+ux*(bend+12)+4)
}

// loop connects a node to itself, on the side facing away from the center.
func (a *graphArrow) loop(at point) {
	dx, dy := at.x-graphWidth/2, at.y-graphHeight/2
	length := math.Hypot(dx, dy)
	if length == 0 {
		dx, dy, length = 0, -1, 1
	}
	angle := math.Atan2(dy/length, dx/length)
	rim := func(by, radius float64) point {
		return point{at.x + radius*math.Cos(angle+by), at.y + radius*math.Sin(angle+by)}
	}
	start, end := rim(-0.6, nodeRadius), rim(0.6, nodeRadius+7)
	one, two := rim(-0.75, nodeRadius+44), rim(0.75, nodeRadius+44)
	a.Path = fmt.Sprintf("M%s %s C%s %s %s %s %s %s", coord(start.x), coord(start.y), coord(one.x), coord(one.y),
		coord(two.x), coord(two.y), coord(end.x), coord(end.y))
	label := rim(0, nodeRadius+24)
	a.X, a.Y = coord(label.x), coord(label.y+4)
}

// toward returns the point at the given distance along the line between two
// points.
func toward(from, to point, distance float64) point {
	length := math.Hypot(to.x-from.x, to.y-from.y)
	return point{from.x + (to.x-from.x)/length*distance, from.y + (to.y-from.y)/length*distance}
}

func coord(f float64) string { return fmt.Sprintf("%.1f", f) }
