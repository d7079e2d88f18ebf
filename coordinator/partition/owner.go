package partition

import (
	"cmp"
	"context"
	"iter"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// Owner describes the holder of a partition's lease. The zero value means that there is none.
//
// An Owner can be outdated by the time that it is used, and a crashed owner is reported until its
// lease expires. So use it only to route a request. The process that receives the request must
// decide by its lease whether it may act.
type Owner struct {
	Token   token.Token // greater than that of every earlier lease on the partition
	Value   string      // as passed to Run
	Process coordinator.Process
}

// Owner returns the owner of partition p, or [ErrNoOwner], as while the partition moves.
//
// It reads and fails like [coordinator.Coordinator.Inspect]. It also returns
// [coordinator.ErrInvalid] if there is no partition p, and [ErrCountMismatch] if the owners have
// another count.
func (s *Set) Owner(ctx context.Context, p int) (Owner, error) {
	if err := s.validatePartition(p); err != nil {
		return Owner{}, err
	}
	owner, err := s.inspect(ctx, p)
	if err == nil && owner.Token == 0 {
		err = cmp.Or(s.mismatch(ctx), ErrNoOwner)
	}
	return owner, err
}

// inspect returns the owner of partition p, or the zero Owner.
func (s *Set) inspect(ctx context.Context, p int) (Owner, error) {
	info, err := s.c.Inspect(ctx, s.key(p), coordinator.WithMaxWaiters(0))
	if err != nil {
		return Owner{}, err
	}
	return s.ownerOf(info)
}

// mismatch returns an ErrCountMismatch if the roster shows another count. That explains a partition
// without an owner, which may be beyond that count. It ignores a failure to read the roster.
func (s *Set) mismatch(ctx context.Context) error {
	roster, _ := s.c.Inspect(ctx, s.rosterKey(), coordinator.WithMaxWaiters(0))
	return checkRoster(roster.Holders, s.count)
}

// Owners returns the owner of every partition, indexed by partition. A partition without an owner
// has the zero Owner.
//
// It reads and fails like [coordinator.Coordinator.List], so the result is not a snapshot of one
// moment. It also returns [ErrCountMismatch] if an owner has another count.
func (s *Set) Owners(ctx context.Context) ([]Owner, error) {
	if err := s.validate(); err != nil {
		return nil, err
	}
	owners := make([]Owner, s.count)
	err := s.listInUse(ctx, func(p int, owner Owner) { owners[p] = owner })
	if err != nil {
		return nil, err
	}
	return owners, nil
}

// Observe iterates over the owners of partition p. It yields the current one, and then blocks until
// the owner or its token changes. It yields the zero Owner when there is none, and may skip owners.
//
// Like [coordinator.Coordinator.Watch], Observe waits through outages, and ends by yielding one
// error, such as when ctx is done. That can also be [coordinator.ErrInvalid] or [ErrCountMismatch],
// as for [Set.Owner].
func (s *Set) Observe(ctx context.Context, p int) iter.Seq2[Owner, error] {
	return func(yield func(Owner, error) bool) {
		if err := s.validatePartition(p); err != nil {
			yield(Owner{}, err)
			return
		}
		var last *Owner
		for info, err := range s.c.Watch(ctx, s.key(p)) {
			var owner Owner
			if err == nil {
				owner, err = s.ownerOf(info)
			}
			if err == nil && owner.Token == 0 && last == nil {
				err = s.mismatch(ctx)
			}
			if err != nil {
				yield(Owner{}, err)
				return
			}
			changed := last == nil || owner != *last
			if changed && !yield(owner, nil) {
				return
			}
			last = &owner
		}
	}
}

func (s *Set) validatePartition(p int) error {
	if err := s.validate(); err != nil {
		return err
	}
	if p < 0 || p >= s.count {
		return invalidf("partition is %d: must be 0 to %d", p, s.count-1)
	}
	return nil
}

// ownerOf returns the owner of a partition's key. It fails if the holder has another count.
func (s *Set) ownerOf(info coordinator.KeyInfo) (Owner, error) {
	h := info.Holder
	if h == nil || h.Access.Mode != coordinator.ModeExclusive {
		return Owner{}, nil
	}
	if err := checkCount(*h, s.count); err != nil {
		return Owner{}, err
	}
	if h.Revoked {
		return Owner{}, nil
	}
	_, value := parseMetadata(h.Metadata)
	return Owner{Token: h.Token, Value: value, Process: h.Process}, nil
}

// listInUse calls visit for each partition whose key is not free.
//
// It fails if any holder has another count, even that of a partition beyond ours. A process leaves
// the roster before its work has returned, so the roster alone does not show that the old count is
// out of use.
func (s *Set) listInUse(ctx context.Context, visit func(p int, owner Owner)) error {
	for info, err := range s.c.List(ctx, s.keyPrefix(), coordinator.WithMaxWaiters(0)) {
		if err != nil {
			return err
		}
		p, ok := s.partitionAt(info.Key)
		if !ok {
			continue
		}
		owner, err := s.ownerOf(info)
		if err != nil {
			return err
		}
		if p < s.count {
			visit(p, owner)
		}
	}
	return nil
}
