package history

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

var (
	// ErrViolation means that no order of the operations satisfies the guarantees.
	ErrViolation = errors.New("history: guarantee violated")
	// ErrUndecided means that the search timed out.
	ErrUndecided = errors.New("history: undecided")
)

// Check returns nil if the records satisfy the properties listed in the package
// documentation. The records need not be sorted.
//
// The timeout applies separately to each resource and each connected set of keys.
// A search that fails runs a second time to build the error message.
//
// Check returns [ErrInvalid] for a malformed record or a timeout that is not
// positive. Otherwise it joins one [ErrViolation] or [ErrUndecided] per failure.
// Each shows the partial linearization that got furthest and the operations that
// could not follow it, with times in seconds since the first call.
func Check(records []Record, timeout time.Duration) error {
	if timeout <= 0 {
		return fmt.Errorf("%w: timeout %v is not positive", ErrInvalid, timeout)
	}
	for _, r := range records {
		if err := r.validate(); err != nil {
			return err
		}
	}
	errs := checkLocked(records)
	for _, p := range split(records) {
		if result, _ := p.search(timeout, false); result != porcupine.Ok {
			errs = append(errs, p.explain(result, timeout))
		}
	}
	return errors.Join(errs...)
}

// Visualize writes an HTML page that shows the operations on the named key or
// resource and their partial linearizations. It searches for at most timeout. It
// returns [ErrInvalid] if the records have no such key or resource.
func Visualize(w io.Writer, records []Record, name string, timeout time.Duration) error {
	for _, p := range split(records) {
		if slices.Contains(p.names, name) {
			_, info := p.search(timeout, true)
			return porcupine.Visualize(p.model, info, w)
		}
	}
	return fmt.Errorf("%w: no key or resource %q", ErrInvalid, name)
}

// partition is a subset of a history that can be checked independently.
type partition struct {
	kind    string // "key" or "resource"
	names   []string
	model   porcupine.Model
	records []Record // sorted by Call
	start   Instant  // origin for displayed times
}

func (p partition) search(timeout time.Duration, verbose bool) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	clients := map[string]int{}
	var operations []porcupine.Operation
	for _, r := range p.records {
		id, known := clients[r.Client]
		if !known {
			id = len(clients)
			clients[r.Client] = id
		}
		operations = append(operations, porcupine.Operation{ClientId: id, Input: r, Call: int64(r.Call.since(p.start)), Return: int64(r.Return.since(p.start))})
	}
	if verbose {
		return porcupine.CheckOperationsVerbose(p.model, operations, timeout)
	}
	return porcupine.CheckOperationsTimeout(p.model, operations, timeout), porcupine.LinearizationInfo{}
}

// split returns one partition per resource and one per connected set of keys. It
// omits failed acquires, which change no state and so fit anywhere in an order.
func split(records []Record) []partition {
	var parts []partition
	resources, keys, start := map[string][]Record{}, unionFind{}, firstCall(records)
	for _, r := range records {
		switch {
		case r.Kind == Write || r.Kind == Read:
			resources[r.Resource] = append(resources[r.Resource], r)
		case r.Outcome == OK || r.Kind == End:
			keys.union(r.Keys)
		}
	}
	for _, name := range sortedKeys(resources) {
		parts = append(parts, partition{"resource", []string{name}, registerModel.ToModel(), sortByCall(resources[name]), start})
	}
	sets := map[string][]Record{}
	for _, r := range records {
		if r.Kind != Write && r.Kind != Read && (r.Outcome == OK || r.Kind == End) {
			root := keys.root(r.Keys[0])
			sets[root] = append(sets[root], r)
		}
	}
	for _, root := range sortedKeys(sets) {
		parts = append(parts, partition{"key", keys.members(root), lockModel, sortByCall(sets[root]), start})
	}
	return parts
}

func sortByCall(records []Record) []Record {
	slices.SortStableFunc(records, func(a, b Record) int { return cmp.Compare(a.Call, b.Call) })
	return records
}

// unionFind groups the keys that multi-key requests connect. It maps each key to
// its parent.
type unionFind map[string]string

func (u unionFind) union(keys []string) {
	first := u.root(keys[0])
	for _, key := range keys[1:] {
		u[u.root(key)] = first
	}
}

// root returns the representative of the key's set, adding the key if needed.
func (u unionFind) root(key string) string {
	parent, known := u[key]
	switch {
	case !known:
		u[key] = key
		return key
	case parent == key:
		return key
	}
	root := u.root(parent)
	u[key] = root
	return root
}

// members returns the sorted keys of a set.
func (u unionFind) members(root string) []string {
	var members []string
	for _, key := range sortedKeys(u) {
		if u.root(key) == root {
			members = append(members, key)
		}
	}
	return members
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// How many operations an error shows before and after the point of failure.
const (
	shownBefore = 10
	shownAfter  = 5
)

// explain builds the error for a failed search. It repeats the search in verbose
// mode, which is too slow to use the first time.
func (p partition) explain(result porcupine.CheckResult, timeout time.Duration) error {
	kind := ErrViolation
	if result == porcupine.Unknown {
		kind = fmt.Errorf("%w after %v", ErrUndecided, timeout)
	}
	_, info := p.search(timeout, true)
	order := p.furthest(info.PartialLinearizations()[0])
	if order == nil && result == porcupine.Unknown {
		return fmt.Errorf("%w: %s %q: %d operations", kind, p.kind, p.names, len(p.records))
	}
	return fmt.Errorf("%w: %s %q: %s\nuse Visualize to see the full history", kind, p.kind, p.names, p.counterexample(order))
}

// furthest returns the partial linearization with the latest frontier. Ties go to
// the longer one and then to the lexicographically first. Length alone is a poor
// measure: granting a long-queued request too early adds an operation, but the
// search then fails before it reaches the real violation.
func (p partition) furthest(orders [][]int) []int {
	return slices.MaxFunc(append(orders, nil), func(a, b []int) int {
		return cmp.Or(cmp.Compare(p.frontier(a), p.frontier(b)), cmp.Compare(len(a), len(b)), slices.Compare(b, a))
	})
}

// frontier returns the earliest Return among the operations missing from order.
func (p partition) frontier(order []int) Instant {
	returned, placed := Never, make([]bool, len(p.records))
	for _, n := range order {
		placed[n] = true
	}
	for n, r := range p.records {
		if !placed[n] {
			returned = min(returned, r.Return)
		}
	}
	return returned
}

// counterexample formats the end of a partial linearization and the operations
// that cannot follow it.
func (p partition) counterexample(order []int) string {
	state, remaining := p.model.Init(), slices.Clone(p.records)
	var before []Record
	for _, n := range order {
		_, state = p.model.Step(state, p.records[n], nil)
		before = append(before, p.records[n])
		remaining[n].Kind = "" // mark for deletion
	}
	remaining = slices.DeleteFunc(remaining, func(r Record) bool { return r.Kind == "" })

	// The next operation must have started by the frontier. List the candidates by
	// return time, so that the most constrained one comes first.
	frontier := p.frontier(order)
	var next, late []Record
	for _, r := range remaining {
		ends, _ := p.model.Step(state, r, nil)
		switch {
		case r.Call <= frontier:
			next = append(next, r)
		case r.Kind == End && ends:
			late = append(late, r)
		}
	}
	slices.SortStableFunc(next, func(a, b Record) int { return cmp.Compare(a.Return, b.Return) })

	var b strings.Builder
	fmt.Fprintf(&b, "linearized %d of %d operations", len(order), len(p.records))
	if hidden := len(before) - shownBefore; hidden > 0 {
		b.WriteString(", ending with")
		before = before[hidden:]
	}
	p.list(&b, before)
	if len(order) == 0 {
		b.WriteString("\ncannot start with:")
	} else {
		fmt.Fprintf(&b, "\nstate: %s\ncannot continue with:", p.model.DescribeState(state))
	}
	p.list(&b, next[:min(len(next), shownAfter)])
	if hidden := len(next) - shownAfter; hidden > 0 {
		fmt.Fprintf(&b, "\n  and %d more", hidden)
	}
	if len(late) > 0 {
		b.WriteString("\nthe current lease ended later:")
		p.list(&b, late[:min(len(late), shownAfter)])
	}
	return b.String()
}

func (p partition) list(b *strings.Builder, records []Record) {
	for _, r := range records {
		b.WriteString("\n  " + r.format(p.start))
	}
}
