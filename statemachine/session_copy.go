package statemachine

import "slices"

// SessionCopy reads a [SessionState] in steps, between which the machine may apply entries. The
// result is the state at the time of [Machine.CopySession]: before the machine changes a request, it
// saves the old state in the copy.
//
// A session can have a million requests, and [Machine.SessionState] would keep the machine from
// applying entries for as long as it takes to read them all.
//
// The methods are called in this order, and need this access to the machine:
//
//	Machine.CopySession   exclusive
//	Grow (optional)       none
//	Step, until done      shared, like a read-only method of the machine
//	Close                 exclusive
//	State                 none
type SessionCopy struct {
	header     SessionState // without Requests
	session    *session     // nil if the owner has none
	size       int          // the number of requests in the result
	lastTicket uint64       // requests with a higher ticket were made after the copy began

	buckets []*bucket // those not yet visited
	next    *request  // in the current bucket; nil at its end

	read    []RequestState // as seen by Step, which may be after a change
	saved   []RequestState // of the requests that have changed, in the order of their first change
	changed map[Seq]bool   // the seqs in saved
}

// RequestCount returns the number of leases and waiters in the owner's session.
func (m *Machine) RequestCount(owner Owner) int {
	if s := m.owners[owner]; s != nil {
		return s.requests.size()
	}
	return 0
}

// CopySession begins to copy the state of the owner's session.
func (m *Machine) CopySession(owner Owner) *SessionCopy {
	s := m.owners[owner]
	c := &SessionCopy{header: m.sessionHeader(s), session: s, lastTicket: m.meta.Counter, changed: map[Seq]bool{}}
	if s != nil {
		c.size = s.requests.size()
		c.buckets = slices.Clone(s.buckets)
		s.copies = append(s.copies, c)
	}
	return c
}

// Header returns the state without its requests.
func (c *SessionCopy) Header() SessionState { return c.header }

// Grow allocates the memory for the result. Otherwise Step does that, and the machine has to wait
// for it.
func (c *SessionCopy) Grow() { c.read = make([]RequestState, 0, c.size) }

// Step reads up to n requests, and reports whether the copy is complete.
func (c *SessionCopy) Step(n int) (done bool) {
	for end := len(c.read) + n; len(c.read) < end; {
		switch {
		case c.next != nil && c.next.ticket <= c.lastTicket:
			c.read = append(c.read, c.next.state())
			c.next = c.next.next
		case len(c.buckets) > 0:
			c.next = c.buckets[0].head
			c.buckets = c.buckets[1:]
		default:
			return true
		}
	}
	return false
}

// Close stops the machine from saving changes in c.
func (c *SessionCopy) Close() {
	if s := c.session; s != nil {
		s.copies = slices.DeleteFunc(s.copies, func(other *SessionCopy) bool { return other == c })
	}
}

// State returns the result. The requests are ordered as by Machine.SessionState, except that those
// which changed during the copy come last.
func (c *SessionCopy) State() SessionState {
	c.read = slices.DeleteFunc(c.read, func(r RequestState) bool { return c.changed[r.Seq] })
	c.read = append(c.read, c.saved...)
	state := c.header
	state.Requests = c.read
	return state
}

// preserve saves the state of r in the session's copies. It must be called before r leaves the
// session, and before any change to the result of r.state.
func (s *session) preserve(r *request) {
	for _, c := range s.copies {
		if c.next == r {
			c.next = r.next // r may be about to lose its links
		}
		if r.ticket <= c.lastTicket && !c.changed[r.seq] {
			c.changed[r.seq] = true
			c.saved = append(c.saved, r.state())
		}
	}
}
