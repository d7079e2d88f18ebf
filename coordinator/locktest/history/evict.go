package history

import (
	"context"
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/coordinator/admin"
)

// Evict calls and records [admin.Evict]. Every eviction of a recorded client must be recorded, or
// Check reports its ErrRevoked and its shortened delays as violations.
func (c *Client) Evict(ctx context.Context, name string) error {
	call := c.begin(Record{Kind: Evict, Name: name})
	err := admin.Evict(ctx, c.coordinator, name)
	call.finish(err)
	return err
}

// Readmit calls and records [admin.Readmit].
func (c *Client) Readmit(ctx context.Context, name string) error {
	call := c.begin(Record{Kind: Readmit, Name: name})
	err := admin.Readmit(ctx, c.coordinator, name)
	call.finish(err)
	return err
}

// appliedBy returns the latest time at which an Evict or Readmit may have changed the list of evicted
// names. The process stops sending the change when the call returns.
func (r Record) appliedBy() Instant {
	if r.GaveUp != 0 {
		return r.GaveUp + maxTransit
	}
	return r.Return
}

// evictionsOf returns the Evict calls that may have revoked a request. That is every one for its name,
// except those that a Readmit had certainly undone before the request began.
func (x leaseIndex) evictionsOf(r Record) []Record {
	undone := func(evict Record) bool {
		return slices.ContainsFunc(x.readmits[r.Name], func(readmit Record) bool {
			return readmit.Outcome == OK && evict.appliedBy() < readmit.Call && readmit.Return < r.Call
		})
	}
	return slices.DeleteFunc(slices.Clone(x.evictions[r.Name]), undone)
}

// checkEvicted finds an Evict after which the granted request r stayed valid for more than its TTL.
// An Evict that overlaps a Readmit proves nothing, because a group may have applied only the latter.
func (x leaseIndex) checkEvicted(r, end Record) error {
	for _, evict := range x.evictions[r.Name] {
		overlaps := func(readmit Record) bool { return readmit.Call <= evict.Return && evict.Call <= readmit.appliedBy() }
		certain := r.Return < evict.Call && !slices.ContainsFunc(x.readmits[r.Name], overlaps)
		if certain && r.TTL > 0 && end.Call-Instant(r.TTL) > evict.Return {
			return x.violation(fmt.Sprintf("lease valid for more than its TTL of %v after Evict:", r.TTL), r, evict, end)
		}
	}
	return nil
}
