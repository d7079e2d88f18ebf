package fencetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/anishathalye/porcupine"

	"github.com/palisade-go/palisade/token"
)

// method names a Guard method that takes a token.
type method string

const (
	appendEntry method = "Append"
	accept      method = "Accept"
	sharedRead  method = "ReadEntries"
)

// methods lists the methods that take a token.Write.
var methods = []method{appendEntry, accept}

// call holds the arguments and results of one Guard call.
type call struct {
	method method
	write  token.Write
	entry  string // empty for Accept and ReadEntries

	// ctxErr, if set, makes the call use a context that is already done.
	ctxErr error

	receipt token.Receipt
	entries []string // from ReadEntries
	err     error

	start, end int64 // logical time
}

func (c call) run(ctx context.Context, g Guard) call {
	switch c.method {
	case appendEntry:
		c.receipt, c.err = g.Append(ctx, c.write, c.entry)
	case accept:
		c.err = g.Accept(ctx, c.write)
	case sharedRead:
		c.entries, c.err = g.ReadEntries(ctx, c.write.Resource, c.write.Token, func() {})
	}
	return c
}

// fails reports whether the write function returns an error.
func (c call) fails() bool { return strings.HasPrefix(c.entry, "fail") }

func (c call) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s(%s, token %s", c.method, clip(c.write.Resource), c.write.Token)
	if c.write.IdempotencyKey != "" {
		fmt.Fprintf(&b, ", key %s", clip(string(c.write.IdempotencyKey)))
	}
	if !c.write.Fingerprint.IsZero() {
		fmt.Fprintf(&b, ", fingerprint %.4x", c.write.Fingerprint[:])
	}
	if c.entry != "" {
		fmt.Fprintf(&b, ", entry %s", clip(c.entry))
	}
	if c.ctxErr != nil {
		fmt.Fprintf(&b, ", %v", c.ctxErr)
	}
	seen := c.observed()
	fmt.Fprintf(&b, ") = %s", seen)
	if c.err != nil && seen.effect != stale { // a stale outcome already prints its details
		fmt.Fprintf(&b, ": %v", c.err)
	}
	return b.String()
}

// clip quotes and truncates a name.
func clip(name string) string {
	const maxBytes = 48
	if len(name) > maxBytes {
		return fmt.Sprintf("%q... (%d bytes)", name[:maxBytes], len(name))
	}
	return fmt.Sprintf("%q", name)
}

// effect classifies the result of a call.
type effect string

const (
	written      effect = "written"
	replayed     effect = "replayed"
	accepted     effect = "accepted" // by Accept
	read         effect = "read"     // by ReadEntries
	stale        effect = "stale"    // with a *token.StaleError
	staleUntyped effect = "stale without a *token.StaleError"
	invalid      effect = "invalid"
	reused       effect = "reused" // token.ErrIdempotencyKeyReused
	canceled     effect = "canceled"
	failed       effect = "failed"
	unknown      effect = "unknown"
)

// outcome is an effect together with its details.
type outcome struct {
	effect   effect
	receipt  token.Receipt    // if written or replayed
	staleErr token.StaleError // if stale
	entries  []string         // if read
}

func (o outcome) equal(other outcome) bool {
	return o.effect == other.effect && o.staleErr == other.staleErr && slices.Equal(o.entries, other.entries) &&
		o.receipt.Token == other.receipt.Token && bytes.Equal(o.receipt.Value, other.receipt.Value)
}

func (o outcome) String() string {
	switch o.effect {
	case written, replayed:
		return fmt.Sprintf("%s (token %s, value %q)", o.effect, o.receipt.Token, o.receipt.Value)
	case read:
		return fmt.Sprintf("%s %q", o.effect, o.entries)
	case stale:
		return fmt.Sprintf("%s (resource %q, given %s, highest %s)",
			o.effect, o.staleErr.Resource, o.staleErr.Given, o.staleErr.Highest)
	default:
		return string(o.effect)
	}
}

// observed classifies the call's results. ErrUnknownOutcome takes precedence over
// any other error in the chain.
func (c call) observed() outcome {
	var staleErr *token.StaleError
	switch {
	case c.err == nil && c.method == accept:
		return outcome{effect: accepted}
	case c.err == nil && c.method == sharedRead:
		return outcome{effect: read, entries: c.entries}
	case c.err == nil && c.receipt.Replayed:
		return outcome{effect: replayed, receipt: c.receipt}
	case c.err == nil:
		return outcome{effect: written, receipt: c.receipt}
	case errors.Is(c.err, token.ErrUnknownOutcome):
		return outcome{effect: unknown}
	case errors.Is(c.err, token.ErrStale) && errors.As(c.err, &staleErr):
		details := *staleErr
		details.Pruned = false // the model does not know which fences a guard prunes
		return outcome{effect: stale, staleErr: details}
	case errors.Is(c.err, token.ErrStale):
		return outcome{effect: staleUntyped}
	case errors.Is(c.err, token.ErrIdempotencyKeyReused):
		return outcome{effect: reused}
	case errors.Is(c.err, token.ErrInvalid):
		return outcome{effect: invalid}
	case c.ctxErr != nil && errors.Is(c.err, c.ctxErr):
		return outcome{effect: canceled}
	default:
		return outcome{effect: failed}
	}
}

// state is the model of one resource. It is immutable, because Porcupine
// backtracks to earlier states.
type state struct {
	highest  token.Token
	entries  []string
	receipts map[token.IdempotencyKey]record
}

// record is what a guard stores for an idempotency key.
type record struct {
	receipt     token.Receipt
	fingerprint token.Fingerprint
}

// matches reports whether w counts as a retry of the recorded write.
func (r record) matches(w token.Write) bool {
	return r.fingerprint.IsZero() || w.Fingerprint.IsZero() || r.fingerprint == w.Fingerprint
}

// expect returns the outcome that the rules of package token require for c.
func (s state) expect(c call) outcome {
	w := c.write
	original, applied := s.receipts[w.IdempotencyKey]
	switch {
	case c.ctxErr != nil:
		return outcome{effect: canceled}
	case w.Validate() != nil, c.method == accept && w.IdempotencyKey != "":
		return outcome{effect: invalid}
	case applied && !original.matches(w):
		return outcome{effect: reused}
	case applied:
		return outcome{effect: replayed, receipt: original.receipt}
	case w.Token < s.highest:
		return outcome{effect: stale, staleErr: token.StaleError{Resource: w.Resource, Given: w.Token, Highest: s.highest}}
	case c.method == accept:
		return outcome{effect: accepted}
	case c.method == sharedRead:
		return outcome{effect: read, entries: s.entries}
	case c.fails():
		return outcome{effect: failed}
	}
	value := strconv.Itoa(len(s.entries) + 1)
	return outcome{effect: written, receipt: token.Receipt{Token: w.Token, Value: []byte(value)}}
}

// model is the sequential specification of a guard.
type model struct {
	keepsFence bool // Options.KeepsFenceOfFailedWrite
	resources  map[string]state
}

func newModel(opts Options) *model {
	return &model{keepsFence: opts.KeepsFenceOfFailedWrite, resources: make(map[string]state)}
}

func (m *model) expect(c call) outcome { return m.resources[c.write.Resource].expect(c) }

func (m *model) apply(c call, o outcome, partial bool) {
	if o.effect != invalid {
		m.resources[c.write.Resource] = m.next(m.resources[c.write.Resource], c, o, partial)
	}
}

// next returns the state after call c with outcome o. For a failed write, partial
// indicates that its entry reached the list.
func (m *model) next(s state, c call, o outcome, partial bool) state {
	raises := o.effect == written || o.effect == replayed || o.effect == accepted || o.effect == failed && m.keepsFence
	if !raises {
		return s
	}
	s.highest = max(s.highest, c.write.Token)
	if o.effect == written || o.effect == failed && partial {
		s.entries = append(slices.Clip(s.entries), c.entry)
	}
	if o.effect == written && c.write.IdempotencyKey != "" {
		receipts := map[token.IdempotencyKey]record{c.write.IdempotencyKey: {o.receipt, c.write.Fingerprint}}
		maps.Copy(receipts, s.receipts)
		s.receipts = receipts
	}
	return s
}

// matches reports whether c had the expected outcome. A guard that cannot roll
// back may report a failed write as unknown.
func (m *model) matches(c call, expected outcome) bool {
	got := c.observed()
	return got.equal(expected) || m.keepsFence && expected.effect == failed && got.effect == unknown
}

// linearizable reports whether some sequential order of the calls respects real
// time, explains every result, and takes an empty resource to the final list and
// fence. Each call must use a distinct entry.
func (m *model) linearizable(calls []call, final state) bool {
	// An operation without input reads the final state after all calls.
	history := []porcupine.Operation{{Call: math.MaxInt64 - 1, Return: math.MaxInt64}}
	for _, c := range calls {
		history = append(history, porcupine.Operation{Input: c, Call: c.start, Return: c.end})
	}
	// The receipts follow from the entries and need no comparison.
	equal := func(a, b state) bool { return a.highest == b.highest && slices.Equal(a.entries, b.entries) }
	return porcupine.CheckOperations(porcupine.Model{
		Init:  func() any { return state{} },
		Equal: func(a, b any) bool { return equal(a.(state), b.(state)) },
		Step: func(current, input, _ any) (bool, any) {
			s := current.(state)
			c, ok := input.(call)
			if !ok {
				return equal(s, final), s
			}
			expected := s.expect(c)
			if !m.matches(c, expected) {
				return false, s
			}
			s = m.next(s, c, expected, slices.Contains(final.entries, c.entry))
			// Lists only grow, so prune any order that departs from the final list.
			n := len(s.entries)
			return n <= len(final.entries) && slices.Equal(s.entries, final.entries[:n]), s
		},
	}, history)
}
