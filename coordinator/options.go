package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// An AcquireOption configures one request for a lease.
type AcquireOption func(*acquireOptions)

type acquireOptions struct {
	ttl         time.Duration
	waitTimeout time.Duration // 0 if unlimited
	maxHold     time.Duration // 0 if unlimited
	metadata    string
	id          string

	minHold, lockDelay time.Duration
	permits, capacity  int
	sharedKeys         []string

	shared, hasPermits, hasMinHold, hasLockDelay, hasTTL bool
	exclusive, hasWaitTimeout, hasMaxHold, hasID         bool

	election bool // see RequestMeta.Election
}

// Mode determines which leases can hold a key at the same time.
type Mode uint8

// The lock modes.
const (
	ModeExclusive Mode = iota // one holder; the default
	ModeShared                // see WithShared
	ModeSemaphore             // see WithPermits
)

func (m Mode) String() string { return enumName(m, "exclusive", "shared", "semaphore") }

// Access describes how a request uses a key.
type Access struct {
	Mode              Mode
	Permits, Capacity int // 0 unless Mode is ModeSemaphore
}

// String returns a description such as "shared" or "semaphore (2 of 5 permits)".
func (a Access) String() string {
	if a.Mode == ModeSemaphore {
		return fmt.Sprintf("%v (%d of %d permits)", a.Mode, a.Permits, a.Capacity)
	}
	return a.Mode.String()
}

func accessOf(a statemachine.Access) Access {
	return Access{Mode(a.Mode - statemachine.Exclusive), int(a.Permits), int(a.Capacity)}
}

// WithShared requests a read lock on every key. A key can have many shared holders or one
// exclusive holder. Requests are granted in FIFO order, so a reader waits behind an earlier
// writer, and writers do not starve.
//
// Each reader has its own token. Use it with a guard's Read method, and never for a write.
// A shared lease cannot be upgraded: release it, then acquire the key exclusively.
func WithShared() AcquireOption { return func(o *acquireOptions) { o.shared = true } }

// WithSingleHolder makes a request fail with [ErrInvalid] if another of its options allows several
// holders. It is for code that passes on the options of its own callers, but relies on being the
// only holder.
func WithSingleHolder() AcquireOption { return func(o *acquireOptions) { o.exclusive = true } }

// WithElection marks the request as a campaign for leadership; see RequestMeta.Election. Package
// logs then records the start and end of its lease as those of a term. The option does not affect
// how the key is locked. Package election sets it, so only other implementations need it.
func WithElection() AcquireOption { return func(o *acquireOptions) { o.election = true } }

// WithSharedKeys is like [WithShared] for some keys of a multi-key request. The other keys
// are locked exclusively. Each of keys must be part of the request.
func WithSharedKeys(keys ...string) AcquireOption {
	keys = bridge.CloneStrings(keys)
	return func(o *acquireOptions) { o.sharedKeys = append(o.sharedKeys, keys...) }
}

// WithPermits treats each key as a semaphore with the given capacity, and requests n of its
// permits, where 1 ≤ n ≤ capacity < 2³¹. Requests are granted in FIFO order, so small
// requests cannot starve a large one. It cannot be combined with [WithShared].
//
// A request waits until its permits and those of the holders fit within its own capacity, so a
// rollout can change the capacity of a key that is in use. While a key is in use as a semaphore,
// exclusive and shared requests for it fail with [ErrModeMismatch].
//
// A semaphore's tokens are not write fences. Its holders have different tokens, so a guard
// would reject all but the newest.
func WithPermits(n, capacity int) AcquireOption {
	return func(o *acquireOptions) { o.permits, o.capacity, o.hasPermits = n, capacity, true }
}

// WithMinHold keeps the key locked until at least d after the grant, even if the lease is
// released or its process stops. Release does not wait for that. Use it with TryAcquire so
// that only one of several schedulers runs a short job.
//
// d must be positive, at most 24 hours, and no longer than any max hold. The group waits
// 1.05 × d to allow for clock drift. Restarting the members adds their downtime, and can
// repeat up to about one minute of the hold. A recovery discards minimum holds.
//
// During the hold, a shared lease blocks only writers, and a semaphore lease occupies only
// its own permits. If the keys are in several groups, each group measures d from its own
// grant.
//
// The hold does not apply to keys that the acquire call never returned. The group cannot tell
// the difference, so if such a key expires during an outage, it stays locked until the process
// reconnects. The whole hold applies if the process stops first, or if the group has replaced
// its session to stay within ClientLimits.MaxSessions.
func WithMinHold(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.minHold, o.hasMinHold = d, true }
}

// WithLockDelay keeps the key locked for at least d after the lease ends uncleanly, like the
// lock-delay of Chubby and Consul. It gives the holder's pending requests time to finish at a
// resource that cannot check fencing tokens.
//
// An end is unclean if the lease is lost for any reason, including revocation and Close, or
// if the function passed to Do panics. Releasing a held lease causes no delay, except after
// [Lease.MarkInterrupted].
//
// d must be positive and at most 1 minute. Together with the TTL, it must not exceed
// member.Config.MaxTTL, which leaves 45 seconds with the defaults. Clock drift,
// restarts and lock modes affect it as they do [WithMinHold]. Like a minimum hold, it does not
// apply to keys that the acquire call never returned.
func WithLockDelay(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.lockDelay, o.hasLockDelay = d, true }
}

// WithTTL sets how long the lease survives without a renewal, from
// 4 × member.Config.ElectionTimeout to member.Config.MaxTTL. The default is member.Config.TTL or
// ClientConfig.TTL.
//
// The Coordinator renews the lease about every d/4. A short TTL frees a crashed
// holder's keys sooner; a long TTL tolerates longer pauses and outages.
//
// A client can use 4,096 distinct TTLs at a time in each group. Further ones fail
// with [ErrLimitExceeded], so round computed values.
func WithTTL(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.ttl, o.hasTTL = d, true }
}

// WithWaitTimeout limits the wait for the lease to d, which must be positive.
// After d the call fails with [context.DeadlineExceeded]. The error also matches [ErrLocked] if the
// request was queued, or [ErrUnavailable] in an outage. The timeout does not
// apply to the function passed to Do. By default only the context limits the wait.
//
// To take a key only if it is free, use [Coordinator.TryAcquire] or [Coordinator.TryDo]. This
// option does not make them wait for the key. It only limits their wait for a response.
func WithWaitTimeout(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.waitTimeout, o.hasWaitTimeout = d, true }
}

// WithMaxHold limits the lease's total lifetime, regardless of renewals. The
// holder loses the lease within 0.9 × d of the grant, and the group frees the key
// after d. d must be at least 4 × member.Config.ElectionTimeout. By default there is no
// limit.
func WithMaxHold(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.maxHold, o.hasMaxHold = d, true }
}

// WithMetadata attaches s to the request. Other callers see it in [Holder] and
// [Request]. It is stored on every member, so it must not contain secrets. The limit
// is 1,024 bytes.
func WithMetadata(s string) AcquireOption {
	s = strings.Clone(s)
	return func(o *acquireOptions) { o.metadata = s }
}

// WithRequestID gives the request an ID of 1 to 128 bytes, for deduplication and
// for [Coordinator.LookupRequest]. IDs are local to one Coordinator.
//
// If a request with the same ID is waiting or held, the call joins it: all
// callers receive the same lease, and one Release ends it for all of them. The
// keys and all options except metadata and the wait timeout must match, or the call
// fails with [ErrInvalid].
//
// Do and its variants never share a lease, because they release it. Such calls with the same ID run
// one at a time, in no particular order, and each with a lease of its own. The next starts only
// once the function has returned, even if its lease was lost. Using one ID for them and for another
// acquire method at the same time fails with [ErrInvalid]. Deadlock detection does not see a call
// that waits for another with its ID, so give nested calls a timeout. TryDo and TryDoAll treat the
// key as locked instead of waiting for the other call.
//
// Release a lost [LeaseSet] or a revoked [Lease] before reusing its ID; until then the
// call may fail with [ErrLeaseLost].
//
// Detection of deadlock cycles considers only the leases of the request's first caller.
func WithRequestID(id string) AcquireOption {
	id = strings.Clone(id)
	return func(o *acquireOptions) { o.id, o.hasID = id, true }
}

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

// applyOptions applies opts to o, and adds any that is nil to p.
func applyOptions[T any, Option ~func(*T)](o *T, p *problems, opts []Option) {
	for i, opt := range opts {
		if opt == nil {
			p.addf("option %d is nil", i)
			continue
		}
		opt(o)
	}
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
