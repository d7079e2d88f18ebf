package coordinator

import (
	"cmp"
	"context"
	"iter"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator/internal/caller/keymerge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/routing"
	"github.com/palisade-go/palisade/statemachine"
)

// listedWaiters is the default of WithMaxWaiters for List.
const listedWaiters = 32

// List iterates in bytewise order over the keys in use that start with prefix, which may be
// empty. A key is in use if it has a lease, a waiter, or an unfinished minimum hold or lock-delay.
//
// Without [WithStaleRead], List needs a quorum in every group, and reflects everything committed
// before the loop began. It is not a snapshot: it reads a few hundred keys at a time,
// as the loop needs them, and holds no lock in between. A key that stays in use throughout
// appears exactly once, and any other key at most once. If prefix contains a whole hash tag, as
// "{tenant}/" does, List reads only the group of that tag.
//
// The time to read a page does not depend on the number of keys, holders or waiters. List reports
// only the oldest 32 holders of a key, and by default its first 32 waiters. KeyInfo.Unlisted and
// KeyInfo.QueueLength count the others, and [Coordinator.Inspect] returns them.
//
// A client with a policy sees only the keys that it may read. If it may read no key with the prefix,
// List fails with [ErrPermissionDenied].
//
// If List fails, it yields one error and stops. The error wraps [ErrInvalid] for an invalid prefix
// or option, the context's error if ctx is done, or [ErrUnavailable] if a group does not respond
// in time, as for [Coordinator.Inspect]. To continue, pass the last key to [WithStartAfter]. A stale
// List instead yields the keys that it can still read before the error, so it may have skipped some.
func (c *Coordinator) List(ctx context.Context, prefix string, opts ...ReadOption) iter.Seq2[KeyInfo, error] {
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
	if id, ok := routing.GroupOfPrefix(prefix, len(groups)); ok {
		groups = groups[id-1 : id]
	}
	l := lister{
		groups:  groups,
		prefix:  prefix,
		options: o,
		merger:  keymerge.New(len(groups), o.startAfter),
		indexes: make([]statemachine.Index, len(groups)),
	}
	var failure error
	for {
		if reads := l.merger.Reads(); len(reads) > 0 {
			failure = cmp.Or(failure, l.readPages(ctx, reads))
		}
		// A stale list continues without a group that has failed. It serves to diagnose outages, so
		// one unreachable group must not hide the keys of the others.
		if failure != nil && !o.stale {
			return failure
		}
		key, group, ok := l.merger.Next()
		if !ok {
			return failure
		}
		if ctx.Err() != nil {
			return contextError(ctx)
		}
		if !yield(groups[group].keyInfo(key.Key, key)) {
			return nil
		}
	}
}

// A lister reads the pages for one call to List.
type lister struct {
	groups  []*group
	prefix  string
	options readOptions
	merger  *keymerge.Merger
	indexes []statemachine.Index // log index of each group's last page, or 0
}

// readPages reads pages concurrently, adds them to the merger, and returns the first error. Each
// page has its own response timeout.
func (l *lister) readPages(ctx context.Context, reads []keymerge.Read) error {
	running := new(errgroup.Group)
	if !l.options.stale { // the list ends at the first error, so the other pages are not needed
		running, ctx = errgroup.WithContext(ctx)
	}
	results := make([]protocol.Result, len(reads))
	for i, read := range reads {
		running.Go(func() error {
			result, err := l.groups[read.Group].query(ctx, l.query(read))
			if err == nil {
				results[i] = result
			}
			return err
		})
	}
	err := running.Wait()
	for i, read := range reads {
		l.merger.Add(read.Group, results[i].Page, results[i].More)
		l.indexes[read.Group] = results[i].Index
	}
	return err
}

// query returns the query for a page.
func (l *lister) query(read keymerge.Read) protocol.Query {
	q := protocol.Query{
		MaxWaiters: l.options.maxWaiters,
		List:       &protocol.Range{Prefix: l.prefix, After: read.After, Limit: read.Limit},
	}
	// Only a group's first page needs a quorum: any later state also reflects what was committed
	// before the loop began. But the route may fail over to a replica that is behind, where a key
	// that has long been in use does not exist yet. MinIndex makes that replica catch up first.
	if !l.options.stale {
		q.MinIndex = l.indexes[read.Group]
		q.Linearizable = q.MinIndex == 0
	}
	return q
}
