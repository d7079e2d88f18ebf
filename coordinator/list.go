package coordinator

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// listedWaiters is the default of WithMaxWaiters for List.
const listedWaiters = 32

// List iterates in bytewise order over the keys in use that start with prefix, which may be empty.
// A key is in use if it has a lease, a waiter, a detached lock, or an unfinished minimum hold or
// lock-delay.
//
// Without [WithStaleRead], List needs a quorum in every group, and reflects everything committed
// before the loop began. It is not atomic: it reads a few hundred keys of a group at a time,
// as the loop needs them, and holds no lock in between. A key that stays in use throughout
// appears exactly once, and any other key at most once. If prefix contains a whole hash tag, as
// "{tenant}/" does, List reads only the group of that tag.
//
// The time to read a page does not depend on the number of keys, holders or waiters. List reports
// only the oldest 32 holders of a key, and by default its first 32 waiters. KeyInfo.Unlisted and
// KeyInfo.QueueLength count the others, and [Coordinator.Inspect] returns them.
//
// A client with a policy sees only the keys that it may read. If it may read no key with the
// prefix, List fails with [ErrPermissionDenied].
//
// If List fails, it yields one error and stops. The error wraps [ErrInvalid] for an invalid prefix
// or option, the context's error if ctx is done, or [ErrUnavailable] if a group does not respond in
// time, as for [Coordinator.Inspect]. To continue, pass the last key to [WithStartAfter]. A stale
// List instead yields the keys that it can still read before the error, so it may have skipped
// some.
func (c *Coordinator) List(ctx context.Context, prefix string, opts ...ReadOption) iter.Seq2[KeyInfo, error] {
	prefix = strings.Clone(prefix)
	opts = slices.Clone(opts)
	return func(yield func(KeyInfo, error) bool) {
		o, p := newReadOptions(listedWaiters, opts)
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
	groups := v.groups
	if id, ok := protocol.GroupOfPrefix(prefix, len(groups)); ok {
		groups = groups[id-1 : id]
	}
	l := lister{prefix: prefix, options: o}
	cursors := make([]*listCursor, len(groups))
	for i, g := range groups {
		cursors[i] = &listCursor{group: g, after: o.startAfter}
	}
	failure := l.readFirstPages(ctx, cursors)
	// A stale list continues without a group that has failed. It serves to diagnose outages, so
	// one unreachable group must not hide the keys of the others.
	for failure == nil || o.stale {
		cursors = slices.DeleteFunc(cursors, func(c *listCursor) bool { return len(c.keys) == 0 })
		if len(cursors) == 0 {
			break
		}
		if ctx.Err() != nil {
			return contextError(ctx)
		}
		c := slices.MinFunc(cursors, func(a, b *listCursor) int { return cmp.Compare(a.keys[0].Key, b.keys[0].Key) })
		key := c.keys[0]
		c.keys = c.keys[1:]
		c.after = key.Key
		if !yield(c.group.keyInfo(key.Key, key)) {
			return nil
		}
		if len(c.keys) == 0 && c.more {
			failure = cmp.Or(failure, l.readPage(ctx, c, protocol.MaxPageItems))
		}
	}
	return failure
}

// A listCursor is a position in the keys of one group. It holds at most one page.
type listCursor struct {
	group *group
	keys  []protocol.Key     // read, but not yet yielded
	more  bool               // the group has keys after those
	after string             // the next page starts after this key
	index statemachine.Index // log index of the last page, or 0
}

// A lister reads the pages for one call to List.
type lister struct {
	prefix  string
	options readOptions
}

// readFirstPages reads a page of every group concurrently, and returns the first error.
//
// With full pages, a caller that wants a hundred keys from 32 groups would wait for 8,192. Keys are
// spread by a hash, so each group is asked for its share of one page, with a margin for chance.
func (l lister) readFirstPages(ctx context.Context, cursors []*listCursor) error {
	const marginItems = 32
	limit := min(protocol.MaxPageItems/len(cursors)+marginItems, protocol.MaxPageItems)
	running := new(errgroup.Group)
	if !l.options.stale { // the list ends at the first error, so the other pages are not needed
		running, ctx = errgroup.WithContext(ctx)
	}
	for _, c := range cursors {
		running.Go(func() error { return l.readPage(ctx, c, limit) })
	}
	return running.Wait()
}

// readPage reads the next page into c, which must be empty. Each page has its own response timeout.
func (l lister) readPage(ctx context.Context, c *listCursor, limit int) error {
	q := protocol.Query{List: &protocol.ListQuery{Prefix: l.prefix, After: c.after, Limit: limit, MaxWaiters: l.options.maxWaiters}}
	// Only a group's first page needs a quorum: any later state also reflects what was committed
	// before the loop began. But the route may fail over to a replica that is behind, where a key
	// that has long been in use does not exist yet. MinIndex makes that replica catch up first.
	if !l.options.stale {
		q.MinIndex = c.index
		q.Linearizable = q.MinIndex == 0
	}
	result, err := c.group.query(ctx, q)
	if err != nil {
		return err
	}
	c.keys = result.Page
	c.more = result.More
	c.index = result.Index
	return nil
}
