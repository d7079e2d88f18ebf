package history

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/token"
)

// Kind is the type of a recorded operation.
type Kind string

// Record kinds. The values are part of the JSON format and must not change.
const (
	Acquire Kind = "acquire" // Acquire or AcquireAll
	Try     Kind = "try"     // TryAcquire or TryAcquireAll
	End     Kind = "end"     // release or expiry of one key of a lease
	Write   Kind = "write"   // fenced write; the outcome is OK, Stale or Unknown
	Read    Kind = "read"    // read of a resource; the outcome is OK
)

// Outcome is the result of an operation.
type Outcome string

// Outcomes. The values are part of the JSON format and must not change.
const (
	OK      Outcome = "done"
	Failed  Outcome = "nothing" // had no effect, or was rolled back
	Locked  Outcome = "busy"    // a Try found a key locked
	Stale   Outcome = "stale"   // a Write was rejected
	Unknown Outcome = "unknown"
)

// Record is one operation of a client.
type Record struct {
	Kind    Kind    `json:"kind"`
	Outcome Outcome `json:"outcome"`
	// Client names the caller. It is used only for display.
	Client string `json:"client"`

	// Keys lists the keys of an Acquire or Try. If the outcome is OK, Tokens has the
	// token of each key. An End has one key and one token.
	Keys   []string      `json:"keys,omitempty"`
	Tokens []token.Token `json:"tokens,omitempty"`

	// Resource and Value are set for a Write or Read, and Token for a Write.
	Resource string      `json:"resource,omitempty"`
	Token    token.Token `json:"token,omitempty"`
	Value    string      `json:"value,omitempty"`

	// Call is a time just before the operation started, and Return a time just after
	// it returned. Return is Never if the outcome is Unknown.
	//
	// For an End, Call is the earliest time at which the lease may have ended. Return
	// is Never unless the release was confirmed.
	Call   Instant `json:"call"`
	Return Instant `json:"return"`
}

// ErrInvalid reports a malformed record or argument.
var ErrInvalid = errors.New("history: invalid record")

func (r Record) validate() error {
	invalid := func(what string) error { return fmt.Errorf("%w: %s in %+v", ErrInvalid, what, r) }
	if r.Return < r.Call {
		return invalid("Return precedes Call")
	}
	if r.Outcome == Unknown && r.Return != Never {
		return invalid("unknown outcome requires Return to be Never")
	}
	switch r.Kind {
	case Acquire, Try:
		switch {
		case len(r.Keys) == 0:
			return invalid("no key")
		case r.Outcome == OK && len(r.Tokens) != len(r.Keys):
			return invalid("need one token per key")
		case r.Outcome == Locked && r.Kind != Try, r.Outcome == Stale:
			return invalid("invalid outcome")
		}
	case End:
		if len(r.Keys) != 1 || len(r.Tokens) != 1 {
			return invalid("need exactly one key and one token")
		}
	case Write:
		if r.Resource == "" || !r.Token.Valid() || r.Outcome != OK && r.Outcome != Stale && r.Outcome != Unknown {
			return invalid("invalid resource, token or outcome")
		}
	case Read:
		if r.Resource == "" || r.Outcome != OK {
			return invalid("invalid resource or outcome")
		}
	default:
		return invalid("unknown kind")
	}
	return nil
}

// String formats the record on one line.
func (r Record) String() string {
	until := "…"
	if r.Return != Never {
		until = fmt.Sprint(int64(r.Return))
	}
	return fmt.Sprintf("[%d, %s] %s", r.Call, until, r.describe())
}

// format is like String but shows times in seconds since start.
func (r Record) format(start Instant) string {
	seconds := func(i Instant) string { return fmt.Sprintf("%.6f", time.Duration(i.since(start)).Seconds()) }
	until := "…"
	if r.Return != Never {
		until = seconds(r.Return)
	}
	return fmt.Sprintf("[%s, %s] %s", seconds(r.Call), until, r.describe())
}

// describe formats the record without its times.
func (r Record) describe() string {
	what := fmt.Sprintf("%s %q %v", r.Kind, r.Keys, r.Tokens)
	switch r.Kind {
	case Write:
		what = fmt.Sprintf("%s %q %v %q", r.Kind, r.Resource, r.Token, r.Value)
	case Read:
		what = fmt.Sprintf("%s %q %q", r.Kind, r.Resource, r.Value)
	}
	return fmt.Sprintf("%s: %s: %s", r.Client, what, r.Outcome)
}

func firstCall(records []Record) Instant {
	first := Never
	for _, r := range records {
		first = min(first, r.Call)
	}
	return first
}

// Instant is a reading of the system's monotonic clock, in nanoseconds.
type Instant int64

// Never is the Return time of an operation that may still take effect.
const Never Instant = math.MaxInt64

// Now returns the current instant. On Linux it reads CLOCK_BOOTTIME, which all
// processes share. Instants from different machines are not comparable.
func Now() Instant { return Instant(clock.System{}.Now()) }

// since returns i-start, preserving Never.
func (i Instant) since(start Instant) Instant {
	if i == Never {
		return Never
	}
	return i - start
}
