package bridge

import (
	"context"
	"sync"
	"sync/atomic"
)

// Elections is what package election reports about one process, mostly to package metrics.
//
// Events would not do for a gauge. If a slow observer missed the end of a term, it would report the
// process as the leader forever.
type Elections struct {
	// StaleTerms counts the terms that Run has ended because of a stale token. Package partition
	// adds its leases, which need the same alerts.
	StaleTerms atomic.Uint64
	// FailedTerms counts the terms that Run has ended because of any other error of the leader.
	FailedTerms atomic.Uint64
	// FailureLog records those errors. All elections share its limit, because a process may have
	// thousands, and one outage fails them all.
	FailureLog *LimitedLog

	candidates sync.Map // set of *Candidate
}

// A Candidate is a call of Run, or a call of Campaign and the term that it wins.
type Candidate struct {
	key  string
	term atomic.Pointer[context.Context] // nil before the first term
}

// Add adds a candidate for key.
func (e *Elections) Add(key string) *Candidate {
	c := &Candidate{key: key}
	e.candidates.Store(c, nil)
	return c
}

// Remove undoes Add.
func (e *Elections) Remove(c *Candidate) { e.candidates.Delete(c) }

// Lead records that c leads until term is done.
func (c *Candidate) Lead(term context.Context) { c.term.Store(&term) }

// Leading reports, for each key that has a candidate, whether one of them leads.
func (e *Elections) Leading() map[string]bool {
	leading := map[string]bool{}
	for element := range e.candidates.Range {
		c := element.(*Candidate)
		term := c.term.Load()
		leads := term != nil && (*term).Err() == nil
		leading[c.key] = leading[c.key] || leads
	}
	return leading
}
