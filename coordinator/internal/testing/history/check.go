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
// The timeout applies separately to each resource. Keys need no search.
// A search that fails runs a second time to build the error message. In a
// testing/synctest bubble the timeout never expires, because time stops during
// the search. To limit the search, call Check after the bubble has ended.
//
// Check returns [ErrInvalid] for a malformed record or a timeout that is not
// positive. Otherwise it joins one [ErrViolation] or [ErrUndecided] per failure.
// Each shows the partial linearization that got furthest and the operations that
// could not follow it, with times in seconds since the first call.
func Check(records []Record, timeout time.Duration) error {
	if timeout <= 0 {
		return fmt.Errorf("%w: timeout %v is not positive", ErrInvalid, timeout)
	}
	records, err := prepare(records)
	if err != nil {
		return err
	}
	leases := indexLeases(records)
	errs := append(leases.checkLocked(), leases.checkRevoked()...)
	resources, keys := leases.split()
	for _, p := range resources {
		if result, _ := p.search(timeout, false); result != porcupine.Ok {
			errs = append(errs, p.explain(result, timeout))
		}
	}
	for _, p := range keys {
		if len(p.order) < len(p.records) {
			errs = append(errs, p.error(ErrViolation, p.order))
		}
	}
	return errors.Join(errs...)
}

// prepare validates the records and returns a copy that is sorted by Call.
func prepare(records []Record) ([]Record, error) {
	pointers := make([]*Record, len(records)) // records are too large to sort in place
	for n, r := range records {
		if err := r.validate(); err != nil {
			return nil, err
		}
		pointers[n] = &records[n]
	}
	slices.SortStableFunc(pointers, func(a, b *Record) int { return cmp.Compare(a.Call, b.Call) })
	sorted := make([]Record, len(records))
	for n, r := range pointers {
		sorted[n] = *r
	}
	return sorted, nil
}

// Visualize writes an HTML page that shows the operations on the named key or
// resource and their partial linearizations. It searches for at most timeout. It
// returns [ErrInvalid] if the records are malformed or have no such key or resource.
func Visualize(w io.Writer, records []Record, name string, timeout time.Duration) error {
	records, err := prepare(records)
	if err != nil {
		return err
	}
	for _, p := range slices.Concat(indexLeases(records).split()) {
		if p.name == name {
			_, info := p.search(timeout, true)
			return porcupine.Visualize(p.model, info, w)
		}
	}
	return fmt.Errorf("%w: no key or resource %q", ErrInvalid, name)
}

// partition is a subset of a history that can be checked independently.
type partition struct {
	kind    string // "key" or "resource"
	name    string
	model   porcupine.Model
	records []Record
	start   Instant // origin for displayed times
	order   []int   // for a key, the result of linearizeKey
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

// split returns one partition per resource and one per key. It omits failed acquires,
// which change no state and so fit anywhere in an order.
//
// A multi-key request becomes one grant per key, because groups grant their keys at different
// times. Its Ends follow its Return, so it must still hold all keys at that instant.
func (x leaseIndex) split() (resources, keys []partition) {
	byResource, byKey, start := map[string][]Record{}, map[string][]Record{}, x.start
	for _, r := range x.records {
		switch {
		case r.Kind == Write || r.Kind == Read:
			byResource[r.Resource] = append(byResource[r.Resource], r)
		case r.isRequest() && r.Outcome == OK || r.Kind == End:
			for i, key := range r.Keys {
				part := r
				part.Keys, part.Tokens = r.Keys[i:i+1], r.Tokens[i:i+1]
				if len(r.Access) > 0 {
					part.Access = r.Access[i : i+1]
				}
				byKey[key] = append(byKey[key], part)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byResource)) {
		resources = append(resources, partition{"resource", name, registerModel.ToModel(), byResource[name], start, nil})
	}
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		keys = append(keys, partition{"key", key, lockModel(key), byKey[key], start, x.linearizeKey(byKey[key])})
	}
	return resources, keys
}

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
		return fmt.Errorf("%w: %s %q: %d operations", kind, p.kind, p.name, len(p.records))
	}
	return p.error(kind, order)
}

func (p partition) error(kind error, order []int) error {
	return fmt.Errorf("%w: %s %q: %s\nuse Visualize to see the full history", kind, p.kind, p.name, p.counterexample(order))
}

// furthest returns the partial linearization with the latest frontier. Ties go to
// the longer one and then to the lexicographically first. Length alone is a poor
// measure: placing a slow write too early adds an operation, but the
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
		valid, _ := p.model.Step(state, r, nil)
		switch {
		case r.Call <= frontier:
			next = append(next, r)
		case r.Kind == End && valid:
			late = append(late, r)
		}
	}
	slices.SortStableFunc(next, func(a, b Record) int { return cmp.Compare(a.Return, b.Return) })
	lower := slices.DeleteFunc(remaining, func(r Record) bool {
		return !r.isRequest() || r.Call <= frontier || r.Tokens[0] > next[0].Tokens[0]
	})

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
	if len(lower) > 0 {
		b.WriteString("\na lower token was requested later:")
		p.list(&b, lower[:min(len(lower), shownAfter)])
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
