package admin

import (
	"context"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
)

// DefaultName is the name of the default policy, which applies to every tenant that has none of its
// own. Without a default policy, such a tenant may do everything.
const DefaultName = policy.DefaultName

// Policy lists the rights of one tenant. It allows only the keys that it lists, so a policy that sets
// only limits allows no key; use Lock: []string{""} for all keys. A call that exceeds them fails with
// [coordinator.ErrPermissionDenied].
type Policy struct {
	// Name is the name in the clients' certificates, or [DefaultName]. It is case-sensitive, and
	// need not be in use yet.
	Name string

	// Lock lists the prefixes of the keys that the tenant may lock and read. Read lists those that it
	// may only read, which means to inspect, list and watch them.
	//
	// A prefix is compared with the first bytes of the key, and has no wildcards: "billing" also
	// matches "billing-eu/1", and "billing/" does not match "{billing/1}/a". The empty prefix matches
	// every key, and an empty list matches none. Each list has at most 64 prefixes of up to 512 bytes
	// of UTF-8, without control characters.
	Lock []string
	Read []string

	// MaxTTL is the longest TTL of a request, and also its longest lock-delay. Zero leaves only the
	// cluster's limit.
	MaxTTL time.Duration
	// MaxMinHold is the longest minimum hold of a request, and the longest duration of each Detach and
	// ExtendDetached. Zero means no limit.
	MaxMinHold time.Duration
	// MaxWaiters is the longest queue that a request may make: it cannot wait for a key that already
	// has this many waiters, of any tenant. Zero means no limit.
	MaxWaiters int
	// MaxRate is the number of acquires, and separately of reads, that each member serves per second
	// for all processes of the tenant together. A second's worth may come at once. A further acquire
	// fails with [coordinator.ErrQueueFull], and a further read waits. Renewals and releases are never
	// limited. Zero means no limit, and the maximum is 10,000,000.
	MaxRate int
}

// SetPolicy creates or replaces the policy of p.Name. Only members and clients with an admin
// certificate may call it.
//
// It blocks until the cluster has stored the policy, which needs a quorum in group 1, and until every
// reachable member enforces it. A member that is down or cut off does so once it reaches the others.
//
// The policy applies to later requests, also on open connections. It ends no lease and removes no
// waiter. A watch of a key that the tenant may no longer read fails.
//
// If ctx is done first, the error wraps [coordinator.ErrUnavailable] and the policy may still take
// effect. After the following errors, nothing has changed:
//   - [coordinator.ErrInvalid]: p is malformed, or all policies together would exceed 256 KiB.
//   - [coordinator.ErrPermissionDenied]: the caller is a client without an admin certificate.
func SetPolicy(ctx context.Context, c *coordinator.Coordinator, p Policy) error {
	p.Lock = slices.Clone(p.Lock)
	p.Read = slices.Clone(p.Read)
	stored := policy.Policy(p)
	return bridge.Of(c).ChangeCatalog(ctx, "SetPolicy", catalog.Change{Op: catalog.OpSetPolicy, Client: p.Name, Policy: &stored})
}

// DeletePolicy deletes the policy of a tenant. The tenant is then subject to the default policy, or may do
// everything if there is none.
//
// It blocks and fails like [SetPolicy]. It also returns [coordinator.ErrNotFound] if the tenant has no
// policy of its own.
func DeletePolicy(ctx context.Context, c *coordinator.Coordinator, name string) error {
	return bridge.Of(c).ChangeCatalog(ctx, "DeletePolicy", catalog.Change{Op: catalog.OpDeletePolicy, Client: name})
}

// Policies returns all policies, sorted by name. A client without an admin certificate gets only the
// one that applies to it, if any. The result reflects every change that was stored before the call.
//
// It needs a quorum in group 1, and otherwise returns [coordinator.ErrUnavailable] after the same time
// as [coordinator.Coordinator.Inspect].
func Policies(ctx context.Context, c *coordinator.Coordinator) ([]Policy, error) {
	rules, err := bridge.Of(c).ReadAccess(ctx, "Policies")
	var policies []Policy
	for _, p := range rules.Policies {
		// On a member, the slices are those that it enforces.
		p.Lock = slices.Clone(p.Lock)
		p.Read = slices.Clone(p.Read)
		policies = append(policies, Policy(p))
	}
	return policies, err
}
