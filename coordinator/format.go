package coordinator

import (
	"fmt"
	"log/slog"
	"strings"

	"github.com/palisade-go/palisade/token"
)

// Package fmt prints a type without methods by reading its fields, and takes no locks. If a mock or
// a logger prints a Coordinator while another goroutine changes one of its maps, the process
// crashes. A String method does not prevent that, because fmt skips it for verbs such as %#v and
// %d. So each type with shared state has a Format method.

// nilText is how package fmt prints a nil pointer.
const nilText = "<nil>"

// String returns a description such as "coordinator of ledger-0". c may be nil.
func (c *Coordinator) String() string {
	if c == nil {
		return nilText
	}
	return "coordinator of " + c.process.String()
}

// Format implements [fmt.Formatter]. It prints the result of String, whatever the verb.
func (c *Coordinator) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, c.String()) }

// LogValue implements [slog.LogValuer]. It returns the result of String.
func (c *Coordinator) LogValue() slog.Value { return slog.StringValue(c.String()) }

// isZero reports whether no acquire has returned l, as with the placeholder of a mock.
func (l *Lease) isZero() bool { return l == nil || l.s == nil }

// String returns a description such as `lease on "report" with token 33`. l may be nil.
func (l *Lease) String() string {
	if l.isZero() {
		return nilText
	}
	var parts []string
	for _, key := range l.s.keys {
		tok, _ := l.s.token(key)
		parts = append(parts, fmt.Sprintf("%q with token %v", key, tok))
	}
	return "lease on " + strings.Join(parts, ", ")
}

// Format implements [fmt.Formatter]. It prints the result of String, whatever the verb.
func (l *Lease) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, l.String()) }

// LogValue implements [slog.LogValuer]. It returns a group with the attributes "key" and "token".
// l may be nil.
func (l *Lease) LogValue() slog.Value {
	if l.isZero() {
		return slog.AnyValue(nil)
	}
	return slog.GroupValue(slog.String("key", l.Key()), slog.Any("token", l.Token()))
}

// String is like [Lease.String], and lists each key.
func (s *LeaseSet) String() string { return s.lease().String() }

// Format is like [Lease.Format].
func (s *LeaseSet) Format(f fmt.State, verb rune) { s.lease().Format(f, verb) }

// LogValue implements [slog.LogValuer]. It returns a group with the lists "keys" and "tokens",
// which have the same order. s may be nil.
func (s *LeaseSet) LogValue() slog.Value {
	if s.lease().isZero() {
		return slog.AnyValue(nil)
	}
	keys := s.Keys()
	tokens := make([]token.Token, len(keys))
	for i, key := range keys {
		tokens[i], _ = s.Token(key)
	}
	return slog.GroupValue(slog.Any("keys", keys), slog.Any("tokens", tokens))
}

// Format implements [fmt.Formatter]. A mock prints the context that it gets from Do's function.
func (c *leaseContext) Format(f fmt.State, _ rune) {
	_, _ = fmt.Fprint(f, "context of ", &Lease{s: c.lease})
}
