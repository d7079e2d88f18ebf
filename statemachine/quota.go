package statemachine

import (
	"fmt"
)

// Resource is something that a tenant has a quota of. See "Quotas" in the package
// documentation.
type Resource uint8

// The resources. The values are not persisted.
const (
	// ResourceSessions counts the sessions that have requests.
	ResourceSessions Resource = iota
	// ResourceBytes is the estimated size of a client's requests, delays and Session.Revoked
	// lists. For a member, only delays count.
	ResourceBytes
	resources // the number of resources
)

// String returns "sessions" or "bytes".
func (r Resource) String() string {
	switch r {
	case ResourceSessions:
		return "sessions"
	case ResourceBytes:
		return "bytes"
	}
	return fmt.Sprintf("Resource(%d)", uint8(r))
}

// QuotaExceeded explains why a tenant cannot use more of a resource.
type QuotaExceeded struct {
	Resource Resource `cbor:"1,keyasint,omitzero"`
	// Tenant is the one that was refused.
	Tenant Process `cbor:"2,keyasint,omitzero"`
	Used   uint64  `cbor:"3,keyasint,omitzero"`
	Quota  uint64  `cbor:"4,keyasint,omitzero"`
	// Limit is OpenSession.MaxSessions or OpenSession.MaxBytes.
	Limit uint64 `cbor:"5,keyasint,omitzero"`
	// Largest is the tenant that uses the most, and LargestUsed is its use. Both are zero
	// unless that is more than Tenant would have had with the refused request. A member may
	// clear Largest before it passes the event to a client.
	Largest     Process `cbor:"6,keyasint,omitzero"`
	LargestUsed uint64  `cbor:"7,keyasint,omitzero"`
}

// quota returns how much of r the tenant p may use, if it uses the given amount now.
func (m *Machine) quota(p Process, r Resource, used, limit uint64) uint64 {
	others := OtherTenants{Ordinary: m.pools[roleClient].used[r], Admins: m.pools[roleAdmin].used[r]}
	switch p.role() {
	case roleClient:
		others.Ordinary -= used
	case roleAdmin:
		others.Admins -= used
	default: // members share a limit of their own
		others = OtherTenants{Ordinary: m.pools[roleMember].used[r] - used}
	}
	return TenantQuota(limit, others, p.role() == roleAdmin)
}

// checkQuota returns nil if p's tenant may add n to the given use of r.
func (m *Machine) checkQuota(p Process, r Resource, used, n, limit uint64) *QuotaExceeded {
	allowed := m.quota(p, r, used, limit)
	if used+n <= allowed {
		return nil
	}
	e := &QuotaExceeded{Resource: r, Tenant: p.Tenant(), Used: used, Quota: allowed, Limit: limit}
	competitors := []role{roleClient, roleAdmin}
	if !p.IsClient() {
		competitors = []role{roleMember}
	}
	for _, competitor := range competitors {
		accounts := &m.pools[competitor].byUsed[r]
		if accounts.Len() > 0 && accounts.first().used[r] > max(used+n, e.LargestUsed) {
			e.Largest = accounts.first().tenant
			e.LargestUsed = accounts.first().used[r]
		}
	}
	return e
}

// checkAcquireQuotas returns nil if s may add the request c.
//
// The quota of sessions applies when a session gets its first request, and not when it opens. A
// session without requests costs others nothing, because they can replace it. If the quota applied
// only to opening, a client could open many sessions first and put a lease in each afterwards.
//
// A member's process limits its own leases and waiters, but it no longer knows of a delay. So a
// member is refused only requests that could add to its delays.
func (m *Machine) checkAcquireQuotas(s *session, c Acquire) *QuotaExceeded {
	used := &s.account.used
	if s.empty() {
		if e := m.checkQuota(s.Process, ResourceSessions, used[ResourceSessions], 1, s.MaxSessions); e != nil {
			return e
		}
	}
	if s.MaxBytes == 0 || !s.Process.IsClient() && !c.HasDelay() {
		return nil
	}
	return m.checkQuota(s.Process, ResourceBytes, used[ResourceBytes], c.size(), s.MaxBytes)
}

// chargedBytes returns the part of a size in s that counts toward ResourceBytes.
func (s *session) chargedBytes(size uint64) uint64 {
	if s.Process.IsClient() {
		return size
	}
	return 0
}

// revokedSize estimates the memory that s.Revoked occupies.
func (s *session) revokedSize() uint64 {
	n := 0
	for _, r := range s.Revoked {
		n += revokedBytes + len(r.By) + len(r.Reason)
	}
	return uint64(n)
}

// Limits holds the values of OpenSession.MaxSessions and OpenSession.MaxBytes.
type Limits struct {
	Sessions uint64 `cbor:"1,keyasint,omitzero"`
	Bytes    uint64 `cbor:"2,keyasint,omitzero"`
}

// Usage describes what one tenant has in a group.
type Usage struct {
	Tenant       Process `cbor:"1,keyasint,omitzero"`
	Sessions     int     `cbor:"2,keyasint,omitzero"` // those that have requests
	IdleSessions int     `cbor:"3,keyasint,omitzero"`
	Leases       int     `cbor:"4,keyasint,omitzero"`
	Waiters      int     `cbor:"5,keyasint,omitzero"`
	Delays       int     `cbor:"6,keyasint,omitzero"`
	Bytes        uint64  `cbor:"7,keyasint,omitzero"` // see ResourceBytes
	Quota        Limits  `cbor:"8,keyasint,omitzero"` // the present quotas of Sessions and Bytes
}

// Usage returns the usage of the first n tenants that follow after, in the order of
// [CompareTenants]. It computes their quotas from limits. It takes time linear in n.
func (m *Machine) Usage(after Process, n int, limits Limits) (page []Usage) {
	m.accounts.AscendGreaterOrEqual(&account{tenant: after}, func(a *account) bool {
		if len(page) < n && a.tenant != after.Tenant() {
			page = append(page, m.usage(a, limits))
		}
		return len(page) < n
	})
	return page
}

func (m *Machine) usage(a *account, limits Limits) Usage {
	return Usage{
		Tenant:       a.tenant,
		Sessions:     int(a.used[ResourceSessions]),
		IdleSessions: a.idle.Len(),
		Leases:       a.leases,
		Waiters:      a.waiters,
		Delays:       a.delays,
		Bytes:        a.used[ResourceBytes],
		Quota: Limits{
			Sessions: m.quota(a.tenant, ResourceSessions, a.used[ResourceSessions], limits.Sessions),
			Bytes:    m.quota(a.tenant, ResourceBytes, a.used[ResourceBytes], limits.Bytes),
		},
	}
}
