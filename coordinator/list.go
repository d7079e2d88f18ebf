package coordinator

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// listConcurrency is the number of groups that one call to List reads at a time.
const listConcurrency = 16

// List iterates in bytewise order over the keys in use that start with prefix, which may be
// empty. A key is in use if it has a lease, a waiter, or an unfinished minimum hold or lock-delay.
//
// Without [WithStaleRead], List needs a quorum in every group, and reflects everything committed
// before the loop began. It is not a snapshot: it reads a few hundred keys from a group at a time,
// as the loop needs them, and holds no lock in between. A key that stays in use throughout
// appears exactly once, and any other key at most once.
//
// The first List on a replica builds an ordered index of its keys, which takes about 2 seconds
// and 28 MB for a million keys. If that call times out, the next one continues the work. Later
// calls read only the keys that have the prefix.
//
// If List fails, it yields one error and stops. The error wraps [ErrInvalid] for an invalid prefix
// or option, the context's error if ctx is done, or [ErrUnavailable] if a group does not respond
// in time, as for [Coordinator.Inspect]. To continue, pass the last key to [WithStartAfter]. A stale
// List instead yields the keys that it can still read before the error, so it may have skipped some.
func (c *Coordinator) List(ctx context.Context, prefix string, opts ...ReadOption) iter.Seq2[KeyInfo, error] {
	return func(yield func(KeyInfo, error) bool) {
		o, p := newReadOptions(opts)
		if max(len(prefix), len(o.startAfter)) > statemachine.MaxKeyBytes {
			p.addf("the prefix and WithStartAfter must have at most %d bytes", statemachine.MaxKeyBytes)
		}
		if err := cmp.Or(p.err("List"), checkContext(ctx, "List")); err != nil {
			yield(KeyInfo{}, err)
			return
		}
		err := c.inView(func(v *clusterView) error {
			return v.list(ctx, prefix, o, func(info KeyInfo) bool {
				o.startAfter = info.Key // where to continue in a recovered cluster
				return yield(info, nil)
			})
		})
		if err != nil {
			yield(KeyInfo{}, &Error{"List", truncate(prefix), OutcomeNotApplied, err})
		}
	}
}

// list merges the keys of all groups. It returns nil as soon as yield returns false.
func (v *clusterView) list(ctx context.Context, prefix string, o readOptions, yield func(KeyInfo) bool) error {
	if err := v.waitConnected(ctx); err != nil {
		return err
	}
	cursors, failure := v.openCursors(ctx, prefix, o)
	cursors = slices.DeleteFunc(cursors, func(c *cursor) bool { return len(c.page) == 0 })
	slices.SortFunc(cursors, compareCursors)

	// A stale list continues without a group that has failed. It serves to diagnose outages, so
	// one unreachable group must not hide the keys of the others.
	for len(cursors) > 0 && (failure == nil || o.stale) {
		if ctx.Err() != nil {
			return contextError(ctx)
		}
		first := cursors[0]
		key := first.page[0]
		if !yield(first.group.keyInfo(key.Key, key)) {
			return nil
		}
		first.page = first.page[1:]
		if len(first.page) == 0 && first.more {
			failure = cmp.Or(failure, first.readPage(ctx))
		}
		cursors = slices.Delete(cursors, 0, 1)
		if len(first.page) > 0 {
			i, _ := slices.BinarySearchFunc(cursors, first, compareCursors)
			cursors = slices.Insert(cursors, i, first)
		}
	}
	return failure
}

// openCursors returns a cursor for each group, with its first page if that could be read, and the
// first error. An error cancels the reads from other members, so that an outage of many groups
// takes only one response timeout to report.
func (v *clusterView) openCursors(ctx context.Context, prefix string, o readOptions) ([]*cursor, error) {
	reads, untilError := errgroup.WithContext(ctx)
	reads.SetLimit(listConcurrency)
	var cursors []*cursor
	for _, g := range v.groups {
		c := &cursor{
			group: g,
			next: protocol.Query{
				Linearizable: !o.stale,
				MaxWaiters:   o.maxWaiters,
				List:         &protocol.Range{Prefix: prefix, After: o.startAfter, Limit: protocol.MaxPageItems},
			},
		}
		cursors = append(cursors, c)
		reads.Go(func() error {
			if g.readsLocally(c.next) {
				return c.readPage(ctx)
			}
			return c.readPage(untilError)
		})
	}
	return cursors, reads.Wait()
}

// A cursor is a position in the keys of one group.
type cursor struct {
	group *group
	page  []protocol.Key // read but not yet yielded
	more  bool           // the group has keys after page
	next  protocol.Query // selects those keys
}

// compareCursors orders cursors by their next key. Their pages must not be empty.
func compareCursors(a, b *cursor) int { return cmp.Compare(a.page[0].Key, b.page[0].Key) }

// readPage reads the next page. Each page has its own response timeout.
func (c *cursor) readPage(ctx context.Context) error {
	result, err := c.group.query(ctx, c.next)
	if err != nil || len(result.Page) == 0 {
		return err
	}
	c.page = result.Page
	c.more = result.More
	rest := *c.next.List // a copy, because a connection may still be encoding a canceled attempt
	rest.After = result.Page[len(result.Page)-1].Key
	c.next.List = &rest
	// Only the first page needs a quorum: any later state also reflects what was committed before
	// the loop began. But the route may fail over to a replica that is behind, where a key that
	// has long been in use does not exist yet. MinIndex makes that replica catch up first.
	if c.next.Linearizable {
		c.next.Linearizable = false
		c.next.MinIndex = result.Index
	}
	return nil
}
