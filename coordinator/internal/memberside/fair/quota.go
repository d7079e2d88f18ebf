package fair

import (
	"fmt"
	"sync"

	"github.com/palisade-go/palisade/statemachine"
)

// A Quota limits the number of things that all tenants hold together. A tenant may hold half of
// what the others leave; see statemachine.TenantQuota. It is safe for concurrent use.
type Quota struct {
	things string
	advice string
	limit  int

	mu       sync.Mutex
	total    int
	admins   int // the part of total that admins hold
	byTenant map[Tenant]int
}

// NewQuota returns an unused Quota. things and advice are for its errors: the plural of what it
// counts, and how to raise the limit.
func NewQuota(limit int, things, advice string) *Quota {
	return &Quota{limit: limit, things: things, advice: advice, byTenant: map[Tenant]int{}}
}

// Take counts one more thing for tenant, or returns an error that says who has the most. The error
// identifies another tenant only if showOthers is set.
func (q *Quota) Take(tenant Tenant, showOthers bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	others := statemachine.OtherTenants{Ordinary: uint64(q.total - q.admins), Admins: uint64(q.admins)}
	own := uint64(q.byTenant[tenant])
	if tenant.Admin {
		others.Admins -= own
	} else {
		others.Ordinary -= own
	}
	if own >= statemachine.TenantQuota(uint64(q.limit), others, tenant.Admin) {
		return q.errorLocked(tenant, showOthers)
	}
	q.addLocked(tenant, 1)
	return nil
}

func (q *Quota) addLocked(tenant Tenant, n int) {
	q.total += n
	if tenant.Admin {
		q.admins += n
	}
	q.byTenant[tenant] += n
	if q.byTenant[tenant] == 0 {
		delete(q.byTenant, tenant)
	}
}

func (q *Quota) errorLocked(tenant Tenant, showOthers bool) error {
	largest := tenant
	for other, count := range q.byTenant {
		if count > q.byTenant[largest] {
			largest = other
		}
	}
	use := fmt.Sprintf("%d for %v", q.byTenant[tenant], tenant)
	if largest != tenant {
		other := "another tenant"
		if showOthers {
			other = largest.String()
		}
		use = fmt.Sprintf("%d for %s and %s", q.byTenant[largest], other, use)
	}
	return fmt.Errorf("member has %d of %d %s, including %s, and a tenant may have half of what the others leave: %s",
		q.total, q.limit, q.things, use, q.advice)
}

// Return reverses a successful Take.
func (q *Quota) Return(tenant Tenant) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.addLocked(tenant, -1)
}

// Used returns the number of things that tenant holds, and that all tenants hold together.
func (q *Quota) Used(tenant Tenant) (own, total int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.byTenant[tenant], q.total
}
