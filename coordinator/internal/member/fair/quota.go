package fair

import (
	"fmt"
	"sync"

	"github.com/palisade-go/palisade/internal/quota"
)

// A Quota limits the number of things that all names hold together. A name may hold half of what the
// others leave; see package quota. It is safe for concurrent use.
type Quota struct {
	things string
	advice string
	limit  int

	mu     sync.Mutex
	total  int
	admins int // the part of total that admins hold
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
	others := quota.Others{Ordinary: uint64(q.total - q.admins), Admins: uint64(q.admins)}
	own := uint64(q.byName[name])
	if name.Admin {
		others.Admins -= own
	} else {
		others.Ordinary -= own
	}
	if own >= quota.Of(uint64(q.limit), others, name.Admin) {
		return q.errorLocked(name, showOthers)
	}
	q.addLocked(name, 1)
	return nil
}

func (q *Quota) addLocked(name Name, n int) {
	q.total += n
	if name.Admin {
		q.admins += n
	}
	q.byName[name] += n
	if q.byName[name] == 0 {
		delete(q.byName, name)
	}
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
	q.addLocked(name, -1)
}

// Used returns the number of things that name holds, and that all names hold together.
func (q *Quota) Used(name Name) (own, total int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.byName[name], q.total
}
