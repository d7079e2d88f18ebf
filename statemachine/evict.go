package statemachine

import "slices"

// MaxEvicted is the maximum length of SetEvicted.Names.
const MaxEvicted = 256

// SetEvicted replaces the list of tenants that may not use the group. It concerns only clients that
// are not admins. For each tenant in the list:
//
//   - [OpenSession] is ignored.
//   - Every session results in an [Evicted] event, and accepts no batch from then on, even after the
//     tenant has left the list. Its requests are thus not renewed. They end by [Expire] like those of a
//     crashed process, so a holder can rely on its lease for as long as it was promised. They leave
//     no delay, and the session is deleted with the last of them.
//   - Delays end, oldest first. One command stops once they have [MaxEntryKeys] keys.
//     The proposer repeats it while [Machine.EvictionProgress] reports more.
//
// The command is a no-op if the group has a higher Version. Suppose that a leader proposes an eviction
// twice, and that one copy is delayed until the tenant has been readmitted. That copy must not end the
// tenant's new sessions. Two commands with the same Version must have the same Names.
type SetEvicted struct {
	Version uint64
	Names   []string // sorted, without duplicates
}

func (SetEvicted) command() {}

// WellFormed reports whether c is within the limits, and its names are in order. The machine
// ignores any other command.
func (c SetEvicted) WellFormed() bool {
	last := ""
	for _, name := range c.Names {
		if name <= last || len(name) > MaxNameBytes {
			return false
		}
		last = name
	}
	return len(c.Names) <= MaxEvicted && (c.Version > 0 || len(c.Names) == 0)
}

// Evicted reports that the tenant of a session's process is in a [SetEvicted].
type Evicted struct {
	Session SessionID `cbor:"1,keyasint,omitzero"`
}

func (e Evicted) session() SessionID { return e.Session }

// EvictionProgress returns the version of the last SetEvicted that took effect, and whether one of
// its tenants still has a delay.
func (m *Machine) EvictionProgress() (version uint64, delaysLeft bool) {
	delaysLeft = slices.ContainsFunc(m.evictedAccounts(), func(a *account) bool { return a.delays.Len() > 0 })
	return m.evicted.Version, delaysLeft
}

// isEvicted reports whether p has one of the evicted names.
func (m *Machine) isEvicted(p Process) bool {
	_, listed := slices.BinarySearch(m.evicted.Names, p.Client)
	return listed && !p.Admin
}

// evictedAccounts returns the accounts of the evicted tenants that have one, sorted by name.
func (m *Machine) evictedAccounts() (accounts []*account) {
	for _, name := range m.evicted.Names {
		if a := m.findAccount(Process{Client: name}); a != nil {
			accounts = append(accounts, a)
		}
	}
	return accounts
}

func (m *Machine) setEvicted(c SetEvicted) {
	if c.Version < m.evicted.Version || !c.WellFormed() {
		return
	}
	if c.Version > m.evicted.Version {
		m.evicted = SetEvicted{c.Version, slices.Clone(c.Names)}
		m.evictSessions()
	}
	m.endEvictedDelays()
	m.grantReady()
}

// evictSessions marks the sessions of the evicted tenants. It does not visit their requests, of which
// there can be millions.
func (m *Machine) evictSessions() {
	hadRequests := false
	for _, a := range m.evictedAccounts() {
		for _, s := range sortedSessions(a.sessions.entries) {
			if s.Evicted {
				continue
			}
			hadRequests = hadRequests || !s.empty()
			s.Evicted = true
			m.emit(Evicted{s.ID})
			m.deleteIfDone(s)
		}
	}
	if hadRequests && m.onChange != nil {
		m.onChange(AllKeys) // Holder.Revoked has changed
	}
}

// endEvictedDelays removes the oldest delays of the evicted tenants. The caller must call grantReady.
func (m *Machine) endEvictedDelays() {
	keys := 0
	for _, a := range m.evictedAccounts() {
		for a.delays.Len() > 0 && keys < MaxEntryKeys {
			oldest, _ := a.delays.Min()
			keys += len(oldest.claims())
			m.removeDelay(oldest)
		}
	}
}
