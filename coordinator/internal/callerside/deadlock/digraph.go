package deadlock

// A vertex is an index into a digraph.
type vertex int

// A digraph lists the successors of each vertex.
type digraph [][]vertex

func (d digraph) add(from, to vertex) { d[from] = append(d[from], to) }

// components finds the strongly connected components in linear time, with Tarjan's algorithm.
// component has the same number, below len(d), for vertices that reach each other. order lists the
// vertices by component, and each component after all others that it reaches.
func (d digraph) components() (component []int, order []vertex) {
	const unassigned = -1
	component = make([]int, len(d))
	position := make([]int, len(d)) // in the order of the visits, from 1; 0 before the visit
	visits := 0
	var stack []vertex // visited, but not yet assigned to a component

	// visit returns the lowest position that v reaches among the vertices on the stack.
	var visit func(v vertex) int
	visit = func(v vertex) int {
		visits++
		position[v] = visits
		component[v] = unassigned
		lowest := visits
		bottom := len(stack)
		stack = append(stack, v)
		for _, to := range d[v] {
			if position[to] == 0 {
				lowest = min(lowest, visit(to))
			} else if component[to] == unassigned {
				lowest = min(lowest, position[to])
			}
		}
		if lowest == position[v] { // v is the first of its component
			for _, member := range stack[bottom:] {
				component[member] = int(v)
			}
			order = append(order, stack[bottom:]...)
			stack = stack[:bottom]
		}
		return lowest
	}
	for v := range d {
		if position[v] == 0 {
			visit(vertex(v))
		}
	}
	return component, order
}
