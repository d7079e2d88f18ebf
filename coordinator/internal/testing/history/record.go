package history

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator"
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
	Read    Kind = "read"    // read of a resource; the outcome is OK, or Stale if it is fenced
	Revoke  Kind = "revoke"  // Coordinator.Revoke

	Detach  Kind = "detach"  // Lease.Detach or Coordinator.ExtendDetached
	Release Kind = "release" // Coordinator.ReleaseDetached
)

// Outcome is the result of an operation.
type Outcome string

// Outcomes. The values are part of the JSON format and must not change.
const (
	OK      Outcome = "done"
	Failed  Outcome = "nothing" // had no effect, or was rolled back
	Locked  Outcome = "busy"    // a Try found a key locked
	Stale   Outcome = "stale"   // a Write or fenced Read was rejected
	Unknown Outcome = "unknown"
)

// Record is one operation of a client.
type Record struct {
	Kind    Kind    `json:"kind"`
	Outcome Outcome `json:"outcome"`
	// Client names the caller.
	Client string `json:"client"`
	// Process identifies the Coordinator on which an Acquire or Try was called. If it is empty,
	// Check takes each Client for a process.
	Process string `json:"process,omitempty"`

	// Keys lists the keys of an Acquire or Try. If the outcome is OK, Tokens has the
	// token of each key. An End, Revoke, Detach or Release has one key and one token.
	Keys   []string      `json:"keys,omitempty"`
	Tokens []token.Token `json:"tokens,omitempty"`

	// Access has the lock mode of each key of an Acquire or Try. If it is empty, all keys
	// are exclusive.
	Access []coordinator.Access `json:"access,omitempty"`
	// TTL, MinHold and LockDelay are the options of an Acquire or Try. A zero value
	// disables the corresponding check.
	TTL       time.Duration `json:"ttl,omitempty"`
	MinHold   time.Duration `json:"minHold,omitempty"`
	LockDelay time.Duration `json:"lockDelay,omitempty"`

	// Duration is the argument of a Detach.
	Duration time.Duration `json:"duration,omitempty"`
	// EndDelay is set for a Revoke that uses WithEndDelay.
	EndDelay bool `json:"endDelay,omitempty"`

	// Unclean is set for an End if the lease was lost or never released, so that its
	// lock-delay applies. Revoked is set if the lease reported ErrRevoked.
	Unclean bool `json:"unclean,omitempty"`
	Revoked bool `json:"revoked,omitempty"`

	// Resource and Value are set for a Write or Read. Token is set for a Write and for a
	// fenced Read.
	Resource string      `json:"resource,omitempty"`
	Token    token.Token `json:"token,omitempty"`
	Value    string      `json:"value,omitempty"`

	// Call is a time just before the operation started, and Return a time just after
	// it returned. Return is Never if the outcome is Unknown.
	//
	// For an End, Call is the earliest time at which the lease may have ended. Return
	// is Never unless the release was confirmed. Neither includes a minimum hold or lock-delay.
	Call   Instant `json:"call"`
	Return Instant `json:"return"`
	// GaveUp is a time just after a call on a Coordinator or a lease returned with an Unknown
	// outcome. It is zero if the call never returned.
	GaveUp Instant `json:"gaveUp,omitempty"`
}

// returned returns the time at which the caller got its result or error, or Never.
func (r Record) returned() Instant { return cmp.Or(r.GaveUp, r.Return) }

func (r Record) process() string { return cmp.Or(r.Process, r.Client) }

func (r Record) isRequest() bool { return r.Kind == Acquire || r.Kind == Try }

// access returns the lock mode of Keys[i].
func (r Record) access(i int) coordinator.Access {
	if len(r.Access) == 0 {
		return coordinator.Access{}
	}
	return r.Access[i]
}

// grant identifies one key of one lease.
type grant struct {
	key   string
	token token.Token
}

func (r Record) grant(i int) grant { return grant{r.Keys[i], r.Tokens[i]} }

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
		case len(r.Access) != 0 && len(r.Access) != len(r.Keys):
			return invalid("need one Access per key, or none")
		case r.Outcome == Locked && r.Kind != Try, r.Outcome == Stale:
			return invalid("invalid outcome")
		}
	case End, Revoke, Detach, Release:
		if len(r.Keys) != 1 || len(r.Tokens) != 1 {
			return invalid("need exactly one key and one token")
		}
	case Write:
		if r.Resource == "" || !r.Token.Valid() || r.Outcome != OK && r.Outcome != Stale && r.Outcome != Unknown {
			return invalid("invalid resource, token or outcome")
		}
	case Read:
		if r.Resource == "" || r.Outcome != OK && (r.Outcome != Stale || r.Token.IsZero()) {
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
	switch {
	case !r.Token.IsZero():
		what = fmt.Sprintf("%s %q %v %q", r.Kind, r.Resource, r.Token, r.Value)
	case r.Kind == Read:
		what = fmt.Sprintf("%s %q %q", r.Kind, r.Resource, r.Value)
	case len(r.Access) > 0:
		what += fmt.Sprint(" ", r.Access)
	}
	if r.MinHold > 0 {
		what += fmt.Sprint(", minimum hold ", r.MinHold)
	}
	if r.LockDelay > 0 {
		what += fmt.Sprint(", lock-delay ", r.LockDelay)
	}
	if r.Duration > 0 {
		what += fmt.Sprint(", detached for ", r.Duration)
	}
	if r.EndDelay {
		what += ", end delay"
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
