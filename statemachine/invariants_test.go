package statemachine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

// Other tests rely on Check, so verify that it detects each kind of corruption.
func TestCheck_DetectsCorruption(t *testing.T) {
	for name, c := range map[string]struct {
		invariant string
		fault     func(m *Machine, lease, first, second *request)
	}{
		"two holders":             {"invariant 1", func(m *Machine, lease, first, _ *request) { first.phase, first.token = held, token.Token(first.ticket) }},
		"holder not indexed":      {"invariant 1", func(m *Machine, lease, first, _ *request) { m.keys.put("a", &first.claims()[0]) }},
		"holder behind waiter":    {"invariant 1", func(m *Machine, lease, _, _ *request) { moveToTail(m, &lease.claims()[0]) }},
		"incompatible holders":    {"invariant 1", func(m *Machine, _, _, _ *request) { m.keys.entries["r"].next.mode = Exclusive }},
		"delay without timer":     {"invariant 5", func(m *Machine, _, _, _ *request) { m.sortedDelays()[0].mutableExt().MinHold = 0 }},
		"holder set retained":     {"invariant 5", func(m *Machine, _, _, _ *request) { m.holderSets.put("free", holderSet{}) }},
		"holder totals":           {"invariant 8", func(m *Machine, _, _, _ *request) { m.holderSets.put("r", holderSet{}) }},
		"delay bytes":             {"invariant 8", func(m *Machine, _, _, _ *request) { m.sessions[3].account.refund(ResourceBytes, 1) }},
		"queue order":             {"invariant 2", func(m *Machine, _, first, second *request) { swapTickets(first, second) }},
		"grantable waiter":        {"invariant 3", func(m *Machine, lease, _, second *request) { queueOnFreeKey(m, second) }},
		"leftover ready":          {"invariant 3", func(m *Machine, lease, first, _ *request) { m.ready = append(m.ready, first) }},
		"waiter not queued":       {"invariant 4", func(m *Machine, _, first, _ *request) { m.dequeue(&first.claims()[0]) }},
		"free key retained":       {"invariant 5", func(m *Machine, _, _, _ *request) { m.keys.put("free", new(queueEntry)) }},
		"free key listed":         {"invariant 5", func(m *Machine, _, _, _ *request) { m.index.add("free") }},
		"wrong key listed":        {"invariant 8", func(m *Machine, _, _, _ *request) { m.index.remove("a"); m.index.add("free") }},
		"ended request retained":  {"invariant 5", func(m *Machine, _, _, second *request) { second.phase = ended }},
		"closed session retained": {"invariant 5", func(m *Machine, _, _, _ *request) { m.sessions[7].Closed = true }},
		"duplicate owner":         {"invariant 6", func(m *Machine, _, _, _ *request) { m.sessions[7].Owner = owner(1) }},
		"invalid process":         {"invariant 6", func(m *Machine, _, _, _ *request) { m.sessions[7].Process.Node = 1 }},
		"future last use":         {"invariant 6", func(m *Machine, _, _, _ *request) { m.sessions[7].LastUsed++ }},
		"duplicate last use":      {"invariant 6", func(m *Machine, _, _, _ *request) { m.sessions[1].LastUsed = 7 }},
		"session not active":      {"invariant 8", func(m *Machine, _, _, _ *request) { delete(m.active, 1) }},
		"owner retained":          {"invariant 8", func(m *Machine, _, _, _ *request) { m.owners[owner(9)] = m.sessions[1] }},
		"client count":            {"invariant 8", func(m *Machine, _, _, _ *request) { m.pools[roleClient].sessions++ }},
		"client bytes":            {"invariant 8", func(m *Machine, _, _, _ *request) { m.pools[roleClient].used[ResourceBytes]++ }},
		"account retained":        {"invariant 5", func(m *Machine, _, _, _ *request) { m.openAccount(Process{Client: "gone"}) }},
		"account leases":          {"invariant 8", func(m *Machine, _, _, _ *request) { m.sessions[1].account.leases++ }},
		"account order":           {"invariant 8", func(m *Machine, _, _, _ *request) { m.pools[roleMember].byUsed[ResourceBytes].Swap(0, 1) }},
		"future batch":            {"invariant 6", func(m *Machine, lease, _, _ *request) { lease.lastBatch += 9 }},
		"unissued token":          {"invariant 7", func(m *Machine, lease, _, _ *request) { lease.token += 9 }},
		"waiter with token":       {"invariant 7", func(m *Machine, lease, first, _ *request) { first.token = lease.token }},
		"lease count":             {"invariant 8", func(m *Machine, _, _, _ *request) { m.leases++ }},
		"waiter count":            {"invariant 8", func(m *Machine, _, _, _ *request) { m.waiters-- }},
		"queue length":            {"invariant 8", func(m *Machine, lease, _, _ *request) { lease.claims()[0].waiters++ }},
		"longest queue":           {"invariant 8", func(m *Machine, _, _, _ *request) { m.lengths.longest++ }},
		"length histogram":        {"invariant 8", func(m *Machine, _, _, _ *request) { m.lengths.keys[1]++ }},
		"eligible count":          {"invariant 8", func(m *Machine, _, first, _ *request) { first.eligibleKeys++ }},
		"request not indexed":     {"invariant 9", func(m *Machine, lease, _, _ *request) { lease.bucket.session.requests.put(lease.seq, nil) }},
		"wrong seq":               {"invariant 9", func(m *Machine, lease, _, _ *request) { lease.seq = 55 }},
		"bucket tail":             {"invariant 9", func(m *Machine, lease, _, _ *request) { lease.bucket.tail = nil }},
		"empty bucket":            {"invariant 9", func(m *Machine, lease, _, _ *request) { lease.bucket.head = nil }},
		"unissued ticket":         {"invariant 9", func(m *Machine, _, _, second *request) { second.ticket = 99 }},
		"duplicate ticket":        {"invariant 9", func(m *Machine, lease, first, _ *request) { first.ticket = lease.ticket }},
		"negative TTL":            {"invariant 10", func(m *Machine, lease, _, _ *request) { lease.bucket.ttl = -1 * time.Second }},
		"unknown mode":            {"invariant 10", func(m *Machine, lease, _, _ *request) { lease.claims()[0].mode = 7 }},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t)
			g.send(1, acquire(1, "a"))
			g.send(2, waitFor(1, "a", "b"))
			reader := func(seq Seq) Acquire { return inMode(acquire(seq, "r"), Shared, Options{MinHold: 1}) }
			g.send(3, waitFor(1, "a"), reader(2), reader(3), Release{Seq: 2}, Release{Seq: 3})
			g.open(OpenSession{Owner: owner(7), Process: Process{Client: "app"}, MaxSessions: 1}) // session 7
			require.NoError(t, g.m.Check())
			c.fault(g.m, g.m.find(leaseID(1, 1)), g.m.find(leaseID(2, 1)), g.m.find(leaseID(3, 1)))
			require.ErrorContains(t, g.m.Check(), c.invariant+":")
		})
	}
}

func swapTickets(a, b *request) { a.ticket, b.ticket = b.ticket, a.ticket }

// moveToTail moves the front entry s to the tail of its queue.
func moveToTail(m *Machine, s *queueEntry) {
	waiters := s.waiters
	next := s.next
	next.prev, next.waiters = s, waiters
	s.prev.next, s.next = s, nil
	m.keys.put(s.name, next)
}

// queueOnFreeKey adds a waiter that should have been granted.
func queueOnFreeKey(m *Machine, like *request) {
	r := m.addRequest(like.bucket.session, waitFor(50, "free"))
	m.enqueue(&r.claims()[0])
	m.ready = nil
	m.waiters++
}
