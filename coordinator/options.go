package coordinator

import (
	"fmt"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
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

	election      bool // see RequestMeta.Election
	permitsDiffer bool // WithPermits was given twice, with different values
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
// are locked exclusively. Each of keys must be part of the request. A shared key fences no write,
// so guards refuse to write or Accept under such a set; see [LeaseSet.IgnoreSharedKeys].
func WithSharedKeys(keys ...string) AcquireOption {
	keys = bridge.CloneStrings(keys)
	return func(o *acquireOptions) { o.sharedKeys = append(o.sharedKeys, keys...) }
}

// WithPermits treats each key as a semaphore with the given capacity, and requests n of its
// permits, where 1 ≤ n ≤ capacity < 2³¹. Requests are granted in FIFO order, so small
// requests cannot starve a large one. It cannot be combined with [WithShared].
//
// The values apply to every key of the request, so two WithPermits options that differ fail with
// [ErrInvalid]. To combine a limit for each tenant with a common one, nest two calls, with the
// tenant's key outside. In the other order, one tenant's waiting calls hold the common permits.
//
// A request waits until its permits and those of the holders fit within its own capacity, so a
// rollout can change the capacity of a key that is in use. While a key is in use as a semaphore,
// exclusive and shared requests for it fail with [ErrModeMismatch].
//
// A semaphore's tokens are not write fences. Its holders have different tokens, so a guard
// would reject all but the newest.
func WithPermits(n, capacity int) AcquireOption {
	return func(o *acquireOptions) {
		if o.hasPermits && (o.permits != n || o.capacity != capacity) {
			o.permitsDiffer = true
		}
		o.permits, o.capacity, o.hasPermits = n, capacity, true
	}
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

// OnlyTTL implements bridge.OptionReader.
func (a adminCalls) OnlyTTL(opts []AcquireOption) (AcquireOption, time.Duration) {
	all := acquireOptions{ttl: a.c.cfg.TTL}
	applyOptions(&all, new(problems), opts)
	return func(o *acquireOptions) { o.ttl, o.hasTTL = all.ttl, all.hasTTL }, all.ttl
}
