package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	// queuesShown is the number of queues listed and used for the wait-for graph.
	queuesShown = 30
	// waitersSampled is the number of waiters per queue used for the graph.
	waitersSampled = 1000
	// keysPerEdge is the number of example keys on each edge.
	keysPerEdge = 3
)

type pair struct{ waiter, holder coordinator.NodeID }

// waitsFor returns the edges of the wait-for graph, heaviest first.
func waitsFor(ctx context.Context, c *coordinator.Coordinator, queues []coordinator.KeyState) []waitEdge {
	counts := map[pair]map[string]int{}
	for _, q := range queues {
		k, inUse, err := c.InspectLocal(ctx, q.Key, waitersSampled)
		if err != nil || !inUse || k.Holder == nil {
			continue // best effort: the key may have been released since the scan
		}
		for _, w := range k.Queue {
			p := pair{w.Node, k.Holder.Node}
			if counts[p] == nil {
				counts[p] = map[string]int{}
			}
			counts[p][k.Key]++
		}
	}
	edges := make([]waitEdge, 0, len(counts))
	for p, keys := range counts {
		e := waitEdge{Waiter: uint64(p.waiter), Holder: uint64(p.holder)}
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
	return edges
}

// hasCycle reports whether the graph has a cycle of two or more nodes. A node has
// many independent callers, so a cycle does not imply a deadlock.
func hasCycle(edges []waitEdge) bool {
	next := map[uint64][]uint64{}
	for _, e := range edges {
		if e.Waiter != e.Holder {
			next[e.Waiter] = append(next[e.Waiter], e.Holder)
		}
	}
	const (
		visiting = 1
		done     = 2
	)
	state := map[uint64]int{}
	var visit func(uint64) bool
	visit = func(n uint64) bool {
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
	ID   uint64
	X, Y string
}

type graphArrow struct {
	Path  string
	Width string
	X, Y  string // label position
	Label string
	Title string
}

func newGraph(v overview) graph {
	ids := []uint64{v.Node.ID}
	for _, p := range v.Peers {
		ids = append(ids, p.ID)
	}
	for _, e := range v.WaitsFor {
		ids = append(ids, e.Waiter, e.Holder)
	}
	slices.Sort(ids)
	ids = slices.Compact(ids)
	g := graph{Width: graphWidth, Height: graphHeight}
	at := map[uint64]point{}
	for i, id := range ids {
		angle := 2*math.Pi*float64(i)/float64(len(ids)) - math.Pi/2
		at[id] = point{
			graphWidth/2 + (graphWidth/2-graphMargin-nodeRadius)*math.Cos(angle),
			graphHeight/2 + (graphHeight/2-graphMargin)*math.Sin(angle),
		}
		g.Nodes = append(g.Nodes, graphNode{id, coord(at[id].x), coord(at[id].y)})
	}
	peak := 1
	for _, e := range v.WaitsFor {
		peak = max(peak, e.Requests)
	}
	for _, e := range v.WaitsFor {
		a := graphArrow{
			Label: fmt.Sprint(e.Requests), Width: coord(1.5 + 3*math.Sqrt(float64(e.Requests)/float64(peak))),
			Title: fmt.Sprintf("%d requests on node %d are waiting for node %d", e.Requests, e.Waiter, e.Holder),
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
