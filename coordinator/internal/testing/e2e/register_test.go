//go:build unix

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/token"
)

// Register is the resource that the locks protect: one fenced value per key. It
// runs in the test process, and workers call its exported methods over RPC.
type Register struct {
	mu         sync.Mutex
	rounds     map[int]*registerRound
	accepted   map[nodeID]int
	stale      int
	violations []string
}

// registerRound is the register's state for one round.
type registerRound struct {
	guard  token.Guard
	Values map[string]string
	Log    []loggedWrite
}

// Access is the argument of Register.Write. Register.Read uses only Round, Key and Token.
type Access struct {
	Node  nodeID
	Round int
	Key   string
	Token token.Token
	Value string
}

type loggedWrite struct {
	Access
	Accepted bool
}

var errRoundClosed = errors.New("round is closed")

func newRegister() *Register {
	return &Register{rounds: map[int]*registerRound{}, accepted: map[nodeID]int{}}
}

// Write atomically checks the token, stores the value and logs the attempt.
func (r *Register) Write(a Access, stale *bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	round := r.rounds[a.Round]
	if round == nil {
		return errRoundClosed
	}
	switch err := round.guard.Accept(token.Write{Resource: a.Key, Token: a.Token}); {
	case err == nil:
		round.Values[a.Key] = a.Value
		r.accepted[a.Node]++
	case errors.Is(err, token.ErrStale):
		*stale = true
		r.stale++
	default:
		return err
	}
	round.Log = append(round.Log, loggedWrite{a, !*stale})
	return nil
}

// ReadResult is the reply of Register.Read.
type ReadResult struct {
	Value string
	Stale bool
}

// Read returns a key's value, unless the reader's token is stale.
func (r *Register) Read(a Access, result *ReadResult) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	round := r.rounds[a.Round]
	if round == nil {
		return errRoundClosed
	}
	err := round.guard.Read(token.Write{Resource: a.Key, Token: a.Token}, func() error {
		result.Value = round.Values[a.Key]
		return nil
	})
	if result.Stale = errors.Is(err, token.ErrStale); result.Stale {
		return nil
	}
	return err
}

// Report records a violation that a worker detected.
func (r *Register) Report(violation string, _ *Empty) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.violations = append(r.violations, violation)
	return nil
}

func (r *Register) reported() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.violations)
}

func (r *Register) highest(round int, key string) token.Token {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rounds[round].guard.Highest(key)
}

func (r *Register) acceptedFrom(id nodeID) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.accepted[id]
}

func (r *Register) staleWrites() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stale
}

func (r *Register) openRound(round int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rounds[round] = &registerRound{Values: map[string]string{}}
}

// closeRound checks a round against its history and discards it if they match.
func (r *Register) closeRound(round int, records []history.Record) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.rounds[round].check(records); err != nil {
		return err
	}
	delete(r.rounds, round)
	return nil
}

// save writes the open rounds to a file, for debugging.
func (r *Register) save(path string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	data, err := json.MarshalIndent(r.rounds, "", "\t")
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o600)
}

// check verifies that the log obeys the fencing rule, and that it matches both
// the final values and the writes in the history.
func (r *registerRound) check(records []history.Record) error {
	var errs []error
	highest, last := map[string]token.Token{}, map[string]string{}
	recorded := map[string]history.Record{} // by value; every write has a unique one
	for _, rec := range records {
		if rec.Kind == history.Write {
			recorded[rec.Value] = rec
		}
	}
	for _, w := range r.Log {
		if w.Accepted != (w.Token >= highest[w.Key]) {
			errs = append(errs, fmt.Errorf("fencing violated: %+v after token %v", w, highest[w.Key]))
		}
		want := history.Stale
		if w.Accepted {
			want, highest[w.Key], last[w.Key] = history.OK, w.Token, w.Value
		}
		rec, ok := recorded[w.Value]
		delete(recorded, w.Value)
		if !ok || rec.Resource != w.Key || rec.Token != w.Token || rec.Outcome != want && rec.Outcome != history.Unknown {
			errs = append(errs, fmt.Errorf("mismatch: register logged %+v, worker recorded %v", w, rec))
		}
	}
	for _, rec := range recorded {
		if rec.Outcome != history.Unknown {
			errs = append(errs, fmt.Errorf("write missing from the log: %v", rec))
		}
	}
	for key, want := range last {
		if got := r.Values[key]; got != want {
			errs = append(errs, fmt.Errorf("final value of %q is %q, want %q", key, got, want))
		}
	}
	return errors.Join(errs...)
}

func TestRegister_CheckDetectsInconsistencies(t *testing.T) {
	integration(t)
	write := func(o history.Outcome, tok token.Token, value string) history.Record {
		return history.Record{Kind: history.Write, Outcome: o, Resource: "k", Token: tok, Value: value}
	}
	records := []history.Record{
		write(history.OK, 1, "a"), write(history.Unknown, 1, "b"), write(history.OK, 3, "c"),
		write(history.Stale, 2, "d"), write(history.Unknown, 4, "never arrived"),
	}
	for _, tc := range []struct {
		name, want string
		corrupt    func(*registerRound)
	}{
		{"stale write accepted", "fencing violated", func(r *registerRound) { r.Log[3].Accepted = true }},
		{"valid write rejected", "fencing violated", func(r *registerRound) { r.Log[1].Accepted = false }},
		{"unrecorded write", "mismatch", func(r *registerRound) { r.Log[1].Value = "x" }},
		{"different outcome", "mismatch", func(r *registerRound) { r.Log[0].Accepted = false }},
		{"different token", "mismatch", func(r *registerRound) { r.Log[2].Token++ }},
		{"duplicate write", "mismatch", func(r *registerRound) { r.Log = append(r.Log, r.Log[2]) }},
		{"lost write", "missing", func(r *registerRound) { r.Log = r.Log[1:] }},
		{"old final value", "final value", func(r *registerRound) { r.Values["k"] = "a" }},
	} {
		r := newRegister()
		r.openRound(0)
		for _, rec := range records[:4] {
			require.NoError(t, r.Write(Access{Key: "k", Token: rec.Token, Value: rec.Value}, new(bool)))
		}
		require.NoError(t, r.rounds[0].check(records))
		tc.corrupt(r.rounds[0])
		require.ErrorContains(t, r.closeRound(0, records), tc.want, tc.name)
	}
}
