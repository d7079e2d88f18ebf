package coordinator

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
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

	hasWaitTimeout, hasMaxHold, hasID bool
}

// WithTTL sets how long the lease survives without a renewal, from
// 4 × Config.ElectionTimeout to 24 hours. The default is Config.TTL or
// ClientConfig.TTL.
//
// The Coordinator renews the lease about every d/4. A short TTL frees a crashed
// holder's keys sooner; a long TTL tolerates longer pauses and outages.
//
// A client can use 4,096 distinct TTLs at a time in each group. Further ones fail
// with [ErrQueueFull], so round computed values.
func WithTTL(d time.Duration) AcquireOption { return func(o *acquireOptions) { o.ttl = d } }

// WithWaitTimeout limits the wait for the lease to d, which must be positive.
// After d the call fails with [context.DeadlineExceeded]. The timeout does not
// apply to the function passed to Do. By default only the context limits the
// wait.
func WithWaitTimeout(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.waitTimeout, o.hasWaitTimeout = d, true }
}

// WithMaxHold limits the lease's total lifetime, regardless of renewals. The
// holder loses the lease within 0.9 × d of the grant, and the group frees the key
// after d. d must be at least 4 × Config.ElectionTimeout. By default there is no
// limit.
func WithMaxHold(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.maxHold, o.hasMaxHold = d, true }
}

// WithMetadata attaches s to the request. Other callers see it in [Holder] and
// [Waiter]. It is stored on every member, so it must not contain secrets. The limit
// is 1,024 bytes, or 1,022 if s starts with a zero byte.
func WithMetadata(s string) AcquireOption { return func(o *acquireOptions) { o.metadata = s } }

// WithRequestID gives the request an ID of 1 to 128 bytes, for deduplication and
// for [Coordinator.LookupRequest]. IDs are local to one Coordinator.
//
// If a request with the same ID is waiting or held, the call joins it: all
// callers receive the same lease, and one Release ends it for all of them. The
// keys, TTL and max hold must match, or the call fails with [ErrInvalid].
//
// Release a lost [LeaseSet] before reusing its ID; until then the call may fail
// with [ErrLeaseLost].
func WithRequestID(id string) AcquireOption {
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
	began     clock.Instant
}

// groupClaims is the part of a request that belongs to one group.
type groupClaims struct {
	group  *group
	claims []statemachine.Claim
}

// newRequest validates the arguments of an acquire and reports every problem.
func (c *Coordinator) newRequest(op string, keys []string, try bool, opts []AcquireOption) (*request, error) {
	keys = slices.Clone(keys)
	slices.Sort(keys)
	r := &request{acquireOptions: acquireOptions{ttl: c.cfg.TTL}, op: op, keys: slices.Compact(keys), try: try, view: c.view()}

	var p problems
	for i, opt := range opts {
		if opt == nil {
			p.addf("option %d is nil", i)
			continue
		}
		opt(&r.acquireOptions)
	}
	return r, c.validate(r, p)
}

// validate checks r. p holds any problems found earlier.
func (c *Coordinator) validate(r *request, p problems) error {
	e, maxTTL := cmp.Or(c.cfg.ElectionTimeout, backend.MinElectionTimeout), backend.MaxTTL
	if cluster, ok := r.view.router.Cluster(); ok {
		e, maxTTL, r.validated = cluster.ElectionTimeout, cluster.MaxTTL, true
	}
	if n := len(r.keys); n == 0 || n > c.cfg.Limits.MaxKeys {
		p.addf("request has %d keys: must be 1 to %d", n, c.cfg.Limits.MaxKeys)
	} else {
		for _, key := range r.keys {
			p.checkLen("key", key, statemachine.MaxKeyBytes)
		}
	}
	validateTTL(&p, r.ttl, e, maxTTL)
	if r.hasWaitTimeout && r.waitTimeout <= 0 {
		p.addf("wait timeout is %v: must be positive", r.waitTimeout)
	}
	if r.hasMaxHold && r.maxHold < backend.MinTTL(e) {
		p.addf("max hold is %v: must be at least %v (4 election timeouts)", r.maxHold, backend.MinTTL(e))
	}
	if limit := maxMetadata(r.metadata); len(r.metadata) > limit {
		p.addf("metadata has %d bytes: must be at most %d", len(r.metadata), limit)
	}
	if r.hasID {
		p.checkLen("request ID", r.id, statemachine.MaxRequestIDBytes)
	}
	return p.err(r.op, r.keys...)
}

// claimsByGroup partitions keys by group, in ascending group order. All processes
// acquire in this order, which prevents deadlock.
func (v *clusterView) claimsByGroup(keys []string) []groupClaims {
	if len(keys) == 1 {
		return []groupClaims{{v.groupOf(keys[0]), []statemachine.Claim{{Key: keys[0], Mode: statemachine.Exclusive}}}}
	}
	buckets := make([][]statemachine.Claim, len(v.groups))
	for _, key := range keys {
		i := v.groupOf(key).id - 1
		buckets[i] = append(buckets[i], statemachine.Claim{Key: key, Mode: statemachine.Exclusive})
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
	return slices.Equal(r.keys, other.keys) && r.ttl == other.ttl && r.maxHold == other.maxHold
}

func (r *request) error(outcome Outcome, err error) error {
	return &Error{r.op, formatKeys(r.keys), outcome, err}
}

// A trace context is stored as a prefix of the metadata, which the state machine
// treats as opaque:
//
//	0x00 | trace length (1 byte) | trace | caller's metadata
//
// The prefix is omitted if there is no trace and the metadata does not start
// with 0x00.
const (
	traceMarker      = "\x00"
	traceHeaderBytes = 2
)

// packMetadata combines trace and metadata. It drops a trace that does not fit.
func packMetadata(trace, metadata string) string {
	if len(trace) > MaxTraceBytes || traceHeaderBytes+len(trace)+len(metadata) > statemachine.MaxMetadataBytes {
		trace = ""
	}
	if trace == "" && !strings.HasPrefix(metadata, traceMarker) {
		return metadata
	}
	return traceMarker + string([]byte{byte(len(trace))}) + trace + metadata
}

// unpackMetadata reverses packMetadata. It treats a malformed prefix as metadata.
func unpackMetadata(packed string) (trace, metadata string) {
	if !strings.HasPrefix(packed, traceMarker) || len(packed) < traceHeaderBytes || traceHeaderBytes+int(packed[1]) > len(packed) {
		return "", packed
	}
	rest := packed[traceHeaderBytes:]
	return rest[:packed[1]], rest[packed[1]:]
}

// maxMetadata returns the length limit that applies to metadata.
func maxMetadata(metadata string) int {
	if strings.HasPrefix(metadata, traceMarker) {
		return statemachine.MaxMetadataBytes - traceHeaderBytes
	}
	return statemachine.MaxMetadataBytes
}
