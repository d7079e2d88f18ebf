package catalog

import (
	"cmp"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
)

// The changes of Catalog.Access. Change.Client is the tenant that they concern.
const (
	OpSetPolicy    Op = "set policy"
	OpDeletePolicy Op = "delete policy"
	OpEvict        Op = "evict"
	OpReadmit      Op = "readmit"
)

// ChangesAccess reports whether ch concerns the rights of a tenant instead of the membership.
func (ch Change) ChangesAccess() bool {
	return ch.Op == OpSetPolicy || ch.Op == OpDeletePolicy || ch.Op == OpEvict || ch.Op == OpReadmit
}

// checkAccess implements Check for a change of Catalog.Access.
func (ch Change) checkAccess() error {
	if err := policy.CheckName(ch.Client); err != nil {
		return ErrInvalid.Errorf("%v", err)
	}
	hasPolicy := ch.Policy != nil
	if ch.Node != 0 || hasPolicy != (ch.Op == OpSetPolicy) || hasPolicy && ch.Policy.Name != ch.Client {
		return ErrInvalid.Errorf("malformed change %q", ch.Op)
	}
	if !hasPolicy {
		return nil
	}
	if err := ch.Policy.Check(); err != nil {
		return ErrInvalid.Errorf("%v", err)
	}
	return nil
}

// applyAccess applies a valid change of c.Access.
func (c *Catalog) applyAccess(ch Change) error {
	switch ch.Op {
	case OpSetPolicy:
		rules, err := c.Access.With(*ch.Policy)
		if err != nil {
			return ErrInvalid.Errorf("%v", err)
		}
		c.Access = rules
	case OpDeletePolicy:
		if !c.Access.Has(ch.Client) {
			return ErrNotFound.Errorf("there is no policy for %q; see `palisadectl policy list`", ch.Client)
		}
		c.Access = c.Access.Without(ch.Client)
	case OpEvict:
		evictions, err := c.Access.Evictions.With(ch.Client, c.Version)
		if err != nil {
			return ErrInvalid.Errorf("%v", err)
		}
		c.Access.Evictions = evictions
	case OpReadmit:
		if !c.Access.Evictions.Has(ch.Client) {
			return ErrNotFound.Errorf("%q is not evicted; see `palisadectl client list`", ch.Client)
		}
		c.Access.Evictions = c.Access.Evictions.Without(ch.Client, c.Version)
	}
	return nil
}

// inheritAccess gives c the rules of the clusters that it replaces. If several have a policy for a
// tenant, the cluster with the highest generation wins. Only that cluster's evictions count, because it may
// have readmitted a tenant that an earlier one lists.
func (c *Catalog) inheritAccess(old oldClusters) {
	newestFirst := func(a, b *Catalog) int { return cmp.Compare(b.Generation, a.Generation) }
	for i, previous := range slices.SortedStableFunc(slices.Values(old), newestFirst) {
		c.Access = c.Access.Merge(previous.Access)
		if names := previous.Access.Evictions.Names; i == 0 && len(names) > 0 {
			// Catalog versions start again. With the old version, the groups would ignore every
			// change of the list until the new catalog had passed it.
			c.Access.Evictions = policy.Evictions{Version: 1, Names: names}
		}
	}
}

// EnforcedBy reports whether every member that has a report, and may serve clients, enforces the
// Access of c or of a later version.
func (c *Catalog) EnforcedBy(reports Reports) bool {
	for node, r := range reports {
		if c.Admits(node, r.Store) && r.Cluster == c.ID && r.Enforced < c.Version {
			return false
		}
	}
	return true
}
