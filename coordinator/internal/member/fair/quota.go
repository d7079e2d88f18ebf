package fair

import (
	"fmt"
	"sync"
)

// reserveDivisor sets the amount by which admins may exceed the limit of a Quota, as a divisor of
// that limit.
const reserveDivisor = 16

// A Quota limits the number of things that all names hold together. It is safe for concurrent use.
//
// If one name could take everything, no other could take anything. A name's own things therefore
// count twice, which limits it to half of what the other names leave. Several names can still reach
// the limit together. An operator must then be able to find and evict them, so the limit is higher
// for admins.
type Quota struct {
	things string
	advice string
	limit  int

	mu     sync.Mutex
	total  int
	byName map[Name]int
}

// NewQuota returns an unused Quota. things and advice are for its errors: the plural of what it
// counts, and how to raise the limit.
func NewQuota(limit int, things, advice string) *Quota {
	return &Quota{limit: limit, things: things, advice: advice, byName: map[Name]int{}}
}

// Take counts one more thing for name, or returns an error that says who has the most. The error
// identifies another name only if showOthers is set.
func (q *Quota) Take(name Name, showOthers bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	limit := q.limit
	if name.Admin {
		limit += (q.limit + reserveDivisor - 1) / reserveDivisor // rounded up
	}
	if q.total+q.byName[name] >= limit {
		return q.errorLocked(name, showOthers)
	}
	q.total++
	q.byName[name]++
	return nil
}

func (q *Quota) errorLocked(name Name, showOthers bool) error {
	largest := name
	for other, count := range q.byName {
		if count > q.byName[largest] {
			largest = other
		}
	}
	use := fmt.Sprintf("%d for %v", q.byName[name], name)
	if largest != name {
		other := "another name"
		if showOthers {
			other = largest.String()
		}
		use = fmt.Sprintf("%d for %s and %s", q.byName[largest], other, use)
	}
	return fmt.Errorf("member has %d of %d %s, including %s, and a name may have half of what the others leave: %s",
		q.total, q.limit, q.things, use, q.advice)
}

// Return reverses a successful Take.
func (q *Quota) Return(name Name) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.total--
	q.byName[name]--
	if q.byName[name] == 0 {
		delete(q.byName, name)
	}
}

// Used returns the number of things that name holds, and that all names hold together.
func (q *Quota) Used(name Name) (own, total int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.byName[name], q.total
}
