package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// request holds the validated arguments of an acquire.
type request struct {
	acquireOptions
	op     string
	keys   []string // sorted and distinct
	view   *clusterView
	groups []groupClaims
	try    bool
	// validated is set once the durations have been checked against the cluster's
	// settings, which a client learns only when it connects.
	validated bool
	trace     string
	values    context.Context // the caller's context, used only for its values
	observed  context.Context // see RequestMeta.Values
	began     clock.Instant
	timer     *responseTimer // nil unless try is set
	// returned is nil except for Do or a variant with an ID. It is closed when that call returns.
	returned chan struct{}
}

// groupClaims is the part of a request that belongs to one group.
type groupClaims struct {
	group  *group
	claims []statemachine.Claim
}

// newRequest validates the arguments of an acquire and reports every problem.
func (c *Coordinator) newRequest(op string, keys []string, try bool, opts []AcquireOption) (*request, error) {
	// Suppose that a Fiber handler locks the key "a" of its request, and returns while the lease is
	// held. Fiber then overwrites the bytes of that string with the "b" of its next request.
	// Without a copy, the lease would give a guard a key that it has not locked.
	keys = bridge.CloneStrings(keys)
	slices.Sort(keys)
	r := &request{acquireOptions: acquireOptions{ttl: c.cfg.TTL}, op: op, keys: slices.Compact(keys), try: try, view: c.view()}

	var p problems
	applyOptions(&r.acquireOptions, &p, opts)
	return r, c.validate(r, p)
}

// ttlLimits is the range of the TTLs that a process may request.
type ttlLimits struct{ min, max time.Duration }

// ttlLimits returns the limits that both the configuration and the cluster of v allow. known is
// false if the process has not learned the cluster's yet.
func (c *Coordinator) ttlLimits(v *clusterView) (limits ttlLimits, known bool) {
	limits.min = protocol.MinTTL(cmp.Or(c.configuredElection, protocol.MinElectionTimeout))
	limits.max = cmp.Or(c.configuredMaxTTL, protocol.MaxTTL)
	cluster, known := v.router.Cluster()
	if known {
		limits.min = max(limits.min, protocol.MinTTL(cluster.ElectionTimeout))
		limits.max = min(limits.max, cluster.MaxTTL)
	}
	return limits, known
}

func (l ttlLimits) check(ttl time.Duration) error {
	if ttl >= l.min && ttl <= l.max {
		return nil
	}
	err := fmt.Errorf("TTL is %v: must be %v (4 election timeouts) to %v (Config.MaxTTL)", ttl, l.min, l.max)
	if ttl > l.max {
		return fmt.Errorf("%w: lower it, since a lease is renewed for as long as it is held", err)
	}
	return err
}

// validate checks r. p holds any problems found earlier.
func (c *Coordinator) validate(r *request, p problems) error {
	// A client that has not connected does not know the cluster's settings. It applies the
	// widest limits now, and route validates the request again once it has connected.
	limits, known := c.ttlLimits(r.view)
	r.validated = known
	if n := len(r.keys); n == 0 || n > c.cfg.Limits.MaxKeys {
		p.addf("request has %d keys: must be 1 to %d (Limits.MaxKeys)", n, c.cfg.Limits.MaxKeys)
	} else {
		for _, key := range r.keys {
			p.checkLen("key", key, statemachine.MaxKeyBytes)
		}
	}
	if err := limits.check(r.ttl); err != nil {
		p.addf("%w", err)
	}
	if r.hasWaitTimeout && r.waitTimeout <= 0 {
		p.addf("wait timeout is %v: must be positive; omit it to wait without a limit, or use TryAcquire or TryDo not to wait", r.waitTimeout)
	}
	if r.hasMaxHold && r.maxHold < limits.min {
		p.addf("max hold is %v: must be at least %v (4 election timeouts)", r.maxHold, limits.min)
	}
	if len(r.metadata) > statemachine.MaxMetadataBytes {
		p.addf("metadata has %d bytes: must be at most %d", len(r.metadata), statemachine.MaxMetadataBytes)
	}
	if r.hasID {
		p.checkLen("request ID", r.id, statemachine.MaxRequestIDBytes)
	}
	r.validateMode(&p)
	switch {
	case r.hasMinHold && (r.minHold <= 0 || r.minHold > statemachine.MaxMinHold):
		p.addf("minimum hold is %v: must be positive and at most %v", r.minHold, statemachine.MaxMinHold)
	case r.hasMinHold && r.hasMaxHold && r.minHold > r.maxHold:
		p.addf("minimum hold is %v: must not exceed the max hold of %v", r.minHold, r.maxHold)
	}
	switch {
	case !r.hasLockDelay:
	case r.lockDelay <= 0 || r.lockDelay > statemachine.MaxLockDelay:
		p.addf("lock-delay is %v: must be positive and at most %v", r.lockDelay, statemachine.MaxLockDelay)
	case policy.ExceedsMaxTTL(r.ttl, r.lockDelay, limits.max):
		p.addf("lock-delay is %v and TTL is %v: together they must be at most %v (Config.MaxTTL)", r.lockDelay, r.ttl, limits.max)
	}
	return p.err(r.op, r.keys...)
}

func (r *request) validateMode(p *problems) {
	switch {
	case r.exclusive && (r.shared || len(r.sharedKeys) > 0 || r.hasPermits || r.hasID):
		p.addf("request must be exclusive: remove WithShared, WithSharedKeys, WithPermits and WithRequestID, which allow several holders")
	case r.hasPermits && (r.shared || len(r.sharedKeys) > 0):
		p.addf("WithPermits cannot be combined with WithShared or WithSharedKeys")
	case r.shared && len(r.sharedKeys) > 0:
		p.addf("WithShared cannot be combined with WithSharedKeys")
	}
	switch {
	case !r.hasPermits:
	case r.permitsDiffer:
		p.addf("WithPermits is given twice with different values, but applies to every key of a request: " +
			"for two limits, nest two calls, with the narrower key, such as a tenant's, outside")
	case r.capacity < 1 || r.capacity > math.MaxInt32:
		p.addf("capacity is %d: must be 1 to %d", r.capacity, math.MaxInt32)
	case r.permits < 1 || r.permits > r.capacity:
		p.addf("request has %d permits: must be 1 to the capacity of %d", r.permits, r.capacity)
	}
	for _, key := range r.sharedKeys {
		if _, found := slices.BinarySearch(r.keys, key); !found {
			p.addf("shared key %q is not part of the request: add it to the keys", truncate(key))
			return
		}
	}
}

// access returns how the request uses one of its keys.
func (o *acquireOptions) access(key string) Access {
	switch {
	case o == nil:
	case o.hasPermits:
		return Access{ModeSemaphore, o.permits, o.capacity}
	case o.shared || slices.Contains(o.sharedKeys, key):
		return Access{Mode: ModeShared}
	}
	return Access{}
}

func (r *request) claim(key string) statemachine.Claim {
	return statemachine.Claim{Key: key, Mode: statemachine.Exclusive + statemachine.Mode(r.access(key).Mode)}
}

// claimsByGroup partitions the keys by group, in ascending group order. All processes
// acquire in this order, which prevents deadlock.
func (r *request) claimsByGroup() []groupClaims {
	v := r.view
	keys := r.keys
	if len(keys) == 1 {
		return []groupClaims{{v.groupOf(keys[0]), []statemachine.Claim{r.claim(keys[0])}}}
	}
	buckets := make([][]statemachine.Claim, len(v.groups))
	for _, key := range keys {
		i := v.groupOf(key).id - 1
		buckets[i] = append(buckets[i], r.claim(key))
	}
	var parts []groupClaims
	for i, claims := range buckets {
		if len(claims) > 0 {
			parts = append(parts, groupClaims{v.groups[i], claims})
		}
	}
	return parts
}

// matches reports whether two requests with the same ID may share a lease.
func (r *request) matches(other *request) bool {
	return slices.Equal(r.keys, other.keys) && r.ttl == other.ttl && r.maxHold == other.maxHold &&
		r.minHold == other.minHold && r.lockDelay == other.lockDelay &&
		!slices.ContainsFunc(r.keys, func(key string) bool { return r.access(key) != other.access(key) })
}

func (r *request) error(outcome Outcome, err error) error {
	return &Error{r.op, formatKeys(r.keys), outcome, err}
}

// leaseTTL returns the TTL of the lease for r. In development that is the longest possible one, so
// that the lease outlasts a breakpoint. The TTL that r asks for is still validated, or a program
// could work in development and fail in production.
func (c *Coordinator) leaseTTL(r *request) time.Duration {
	if c.development {
		return protocol.MaxTTL - r.lockDelay
	}
	return r.ttl
}
