package sim

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// compatible reports whether the requests may hold key at the same time.
func compatible[R interface {
	access(string) statemachine.Access
}](key string, requests []R) bool {
	if len(requests) < 2 {
		return true
	}
	first, permits := requests[0].access(key), uint32(0)
	for _, r := range requests {
		a := r.access(key)
		if a.Mode == statemachine.Exclusive || a.Mode != first.Mode || a.Capacity != first.Capacity {
			return false
		}
		permits += a.Permits
	}
	return permits <= first.Capacity
}

// filter returns a new slice with the calls that satisfy keep.
func filter(calls []*call, keep func(*call) bool) []*call {
	return slices.DeleteFunc(slices.Clone(calls), func(c *call) bool { return !keep(c) })
}

// holderChecker verifies mutual exclusion (G1), fencing (G2), minimum holds and
// lock-delays from the callers' point of view.
type holderChecker struct {
	sim   *simulation
	byKey map[string][]*call
	// former holds the earlier holders whose minimum hold or lock-delay may be running.
	former map[string][]*call
	// contested lists the keys with incompatible holders, which must not all have a
	// valid lease. A renewal could make a lease valid again, so these keys are checked
	// after every step.
	contested []string
	// tokens holds the highest token delivered for each key.
	tokens map[string]token.Token
	guard  token.Guard // has one resource per key
}

func newHolderChecker() *holderChecker {
	return &holderChecker{byKey: map[string][]*call{}, former: map[string][]*call{}, tokens: map[string]token.Token{}}
}

// add registers a holder. It verifies that an exclusive holder's token is the highest
// so far (G2), and that no minimum hold or lock-delay is cut short.
func (hc *holderChecker) add(c *call) {
	for _, claim := range c.req.Claims {
		key := claim.Key
		if claim.Mode == statemachine.Exclusive && c.granted.Token <= hc.tokens[key] {
			hc.sim.fail("G2", "%v received token %d for %s after %d", c, c.granted.Token, key, hc.tokens[key])
		}
		hc.tokens[key] = max(hc.tokens[key], c.granted.Token)
		hc.set(key, append(hc.byKey[key], c))
		hc.check()
		hc.former[key] = filter(hc.former[key], (*call).delayed)
		all := filter(slices.Concat(hc.former[key], hc.byKey[key]), func(c *call) bool { return c.valid() || c.delayed() })
		if !compatible(key, all) {
			hc.sim.fail("delay", "%v received %s during a minimum hold or lock-delay: %v", c, key, all)
		}
	}
	hc.useResources(c)
}

// useResources verifies that a guard accepts the reads and writes of a valid lease.
func (hc *holderChecker) useResources(c *call) {
	for _, claim := range c.req.Claims {
		use := hc.guard.Read
		if claim.Mode == statemachine.Exclusive {
			use = hc.guard.Do
		}
		if err := use(claim.Key, c.granted.Token, func() error { return nil }); err != nil {
			hc.sim.fail("G2", "%v has a valid lease: %v", c, err)
		}
	}
}

func (hc *holderChecker) remove(c *call) {
	if c.valid() {
		hc.useResources(c)
	}
	for _, claim := range c.req.Claims {
		hc.set(claim.Key, slices.DeleteFunc(hc.byKey[claim.Key], func(ca *call) bool { return ca == c }))
		if c.delayed() {
			hc.former[claim.Key] = append(hc.former[claim.Key], c)
		}
	}
}

func (hc *holderChecker) set(key string, holders []*call) {
	hc.byKey[key] = holders
	if len(holders) == 0 {
		delete(hc.byKey, key)
	}
	hc.contested = slices.DeleteFunc(hc.contested, func(k string) bool { return k == key })
	if !compatible(key, holders) {
		hc.contested = append(hc.contested, key)
	}
}

// valid returns the calls with a valid lease on key.
func (hc *holderChecker) valid(key string) []*call { return filter(hc.byKey[key], (*call).valid) }

// check fails the simulation if a key has incompatible valid leases.
func (hc *holderChecker) check() {
	for _, key := range hc.contested {
		if valid := hc.valid(key); !compatible(key, valid) {
			hc.sim.fail("G1", "%s has incompatible holders: %v", key, valid)
		}
	}
}
