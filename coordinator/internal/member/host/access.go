package host

import (
	"context"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// enforced returns the catalog whose Access the node applies to its clients, or nil if it has none.
//
// That is the newest one that it knows of, even if it is not stored yet. A member whose disk is full
// or stalled still passes its clients' batches to the leader. If it waited for the disk, it would let
// them use a withdrawn right for as long as that lasts.
func (in *catalogInbox) enforced() *catalog.Catalog {
	offered := in.best()
	stored := in.id.State().Catalog
	if offered != nil && stored != nil && offered.ID == stored.ID && offered.Version > stored.Version {
		return offered
	}
	return stored
}

// waitEnforced waits until this node and the members that respond to it enforce c.Access.
func (a *administrator) waitEnforced(ctx context.Context, c *catalog.Catalog) error {
	a.catalogs.inbox.offer(c)
	a.catalogs.publish()
	responding := a.gate.Reports()
	for ctx.Err() == nil {
		changed := a.catalogs.changed.Next()
		responding = refresh(ctx, a.gate, a.cfg.ElectionTimeout, responding)
		if c.EnforcedBy(responding) {
			break
		}
		wait.For(ctx, changed, a.cfg.ElectionTimeout/retriesPerElection)
	}
	return ctx.Err()
}
