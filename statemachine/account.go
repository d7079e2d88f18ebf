package statemachine

import (
	"cmp"
	"container/heap"
	"strings"

	"github.com/google/btree"
)

// Tenant returns p without its instance name. It identifies the member, or the clients that
// share a certificate name and role. All processes of a tenant share its quotas.
func (p Process) Tenant() Process {
	p.Instance = ""
	return p
}

// CompareTenants orders the tenants of two processes: clients by name, an admin after the
// client of the same name, and then members by ID. The zero Process precedes all others.
func CompareTenants(a, b Process) int {
	return cmp.Or(cmp.Compare(a.Node, b.Node), strings.Compare(a.Client, b.Client), cmp.Compare(a.role(), b.role()))
}

// role is the kind of a tenant.
type role uint8

const (
	roleClient role = iota
	roleAdmin
	roleMember
	roles // the number of roles
)

func (p Process) role() role {
	switch {
	case !p.IsClient():
		return roleMember
	case p.Admin:
		return roleAdmin
	}
	return roleClient
}

// account is what one tenant has in the group. It exists while the tenant has a session or
// a delay. It is derived from them, and is not stored.
type account struct {
	tenant Process
	pool   *pool

	sessions table[SessionID, *session]
	idle     ranking[*session] // the sessions without requests, least recently used first
	delays   int               // their number; they can outlive every session
	leases   int
	waiters  int
	used     [resources]uint64

	// The account's positions in the rankings of its pool.
	idleRank int
	usedRank [resources]int
}

// pool holds the accounts of one role. Its rankings order them totally, so that all replicas
// agree on the first, however each has reached its state.
type pool struct {
	sessions int // with or without requests
	used     [resources]uint64
	byIdle   ranking[*account]            // most idle sessions first
	byUsed   [resources]ranking[*account] // highest use first
}

func newPool() *pool {
	p := new(pool)
	p.byIdle.less = replaceBefore
	p.byIdle.position = func(a *account) *int { return &a.idleRank }
	for r := range resources {
		p.byUsed[r].less = func(a, b *account) bool { return usesMore(a, b, r) }
		p.byUsed[r].position = func(a *account) *int { return &a.usedRank[r] }
	}
	return p
}

// replaceBefore reports whether a loses an idle session before b does.
//
// Suppose that the least recently used idle session of all were replaced. A faulty client that
// opens sessions in a loop would then replace every other idle session, including new ones whose
// first request is still in transit, and no other process could start to lock. So the account
// with the most idle sessions loses one, which soon is the faulty client's own.
//
// Sessions with requests do not count. Otherwise a large service whose instances are busy would
// lose each session that it opens.
func replaceBefore(a, b *account) bool {
	switch {
	case a.idle.Len() != b.idle.Len():
		return a.idle.Len() > b.idle.Len()
	case a.idle.Len() > 0:
		return usedBefore(a.idle.first(), b.idle.first())
	}
	return CompareTenants(a.tenant, b.tenant) < 0
}

// usedBefore orders sessions totally, because no two have the same LastUsed.
func usedBefore(a, b *session) bool { return a.LastUsed < b.LastUsed }

func usesMore(a, b *account, r Resource) bool {
	if a.used[r] != b.used[r] {
		return a.used[r] > b.used[r]
	}
	return CompareTenants(a.tenant, b.tenant) < 0
}

func newAccounts() *btree.BTreeG[*account] {
	return btree.NewG(indexDegree, func(a, b *account) bool { return CompareTenants(a.tenant, b.tenant) < 0 })
}

// findAccount returns the account of p's tenant, or nil.
func (m *Machine) findAccount(p Process) *account {
	a, _ := m.accounts.Get(&account{tenant: p})
	return a
}

// openAccount returns the account of p's tenant, creating it if needed. The caller must add a
// session or a delay to it.
func (m *Machine) openAccount(p Process) *account {
	if a := m.findAccount(p); a != nil {
		return a
	}
	a := &account{
		tenant: p.Tenant(),
		pool:   m.pools[p.role()],
		idle:   ranking[*session]{less: usedBefore, position: func(s *session) *int { return &s.idleRank }},
	}
	m.accounts.ReplaceOrInsert(a)
	a.pool.byIdle.add(a)
	for r := range resources {
		a.pool.byUsed[r].add(a)
	}
	return a
}

// closeAccountIfEmpty deletes a once it has neither a session nor a delay.
func (m *Machine) closeAccountIfEmpty(a *account) {
	if a.sessions.size() > 0 || a.delays > 0 {
		return
	}
	m.accounts.Delete(a)
	a.pool.byIdle.remove(a)
	for r := range resources {
		a.pool.byUsed[r].remove(a)
	}
}

// charge adds n to the account's use of r.
func (a *account) charge(r Resource, n uint64) {
	if n == 0 { // a member's requests are free, and need not update the ranking
		return
	}
	a.used[r] += n
	a.pool.used[r] += n
	a.pool.byUsed[r].update(a)
}

// refund reverses charge.
func (a *account) refund(r Resource, n uint64) {
	if n == 0 {
		return
	}
	a.used[r] -= n
	a.pool.used[r] -= n
	a.pool.byUsed[r].update(a)
}

// countRequests adds n to the number of waiters or of leases.
func (a *account) countRequests(ph phase, n int) {
	if ph == waiting {
		a.waiters += n
	} else {
		a.leases += n
	}
}

// addIdle makes s, which has no requests, a candidate for replacement.
func (a *account) addIdle(s *session) {
	a.idle.add(s)
	a.pool.byIdle.update(a)
}

// removeIdle reverses addIdle.
func (a *account) removeIdle(s *session) {
	a.idle.remove(s)
	a.pool.byIdle.update(a)
}

// updateIdle must be called when the LastUsed of an idle session has changed.
func (a *account) updateIdle(s *session) {
	a.idle.update(s)
	a.pool.byIdle.update(a)
}

// ranking is a heap whose items store their position, so that any of them can be moved or removed
// in logarithmic time.
type ranking[T any] struct {
	items    []T
	less     func(a, b T) bool
	position func(T) *int
}

// first returns the least item. The ranking must not be empty.
func (h *ranking[T]) first() T { return h.items[0] }

func (h *ranking[T]) add(item T)    { heap.Push(h, item) }
func (h *ranking[T]) remove(item T) { heap.Remove(h, *h.position(item)) }

// update restores the order after item has changed.
func (h *ranking[T]) update(item T) { heap.Fix(h, *h.position(item)) }

// The remaining methods implement heap.Interface.

func (h *ranking[T]) Len() int           { return len(h.items) }
func (h *ranking[T]) Less(i, j int) bool { return h.less(h.items[i], h.items[j]) }

func (h *ranking[T]) Swap(i, j int) {
	h.items[i], h.items[j] = h.items[j], h.items[i]
	*h.position(h.items[i]) = i
	*h.position(h.items[j]) = j
}

func (h *ranking[T]) Push(x any) {
	item := x.(T)
	*h.position(item) = len(h.items)
	h.items = append(h.items, item)
}

func (h *ranking[T]) Pop() any {
	end := len(h.items) - 1
	last := h.items[end]
	clear(h.items[end:])
	h.items = h.items[:end]
	return last
}
