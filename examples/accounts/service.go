package main

import (
	"context"
	"errors"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// accounts is the state of one partition, in either ledger.
type accounts interface {
	// apply runs c, and returns the account's balance after it. If c has already run, it returns
	// the result of that run. Any error that is not marked as unchanged makes the partition load
	// again.
	apply(ctx context.Context, c call) (int64, error)
}

// A loadFunc loads partition p.
type loadFunc = func(ctx context.Context, p int, lease *coordinator.Lease) (accounts, error)

// A service runs each call in the process that owns its account.
type service struct {
	partitions *partition.Service[accounts]
	load       loadFunc
	apply      partition.Method[call, int64]
}

func newService(c *coordinator.Coordinator, count int, load loadFunc) *service {
	partitions := partition.NewService[accounts](partition.New(c, setName, count), partition.ServiceConfig{
		Errors:  []error{errInsufficientFunds, errOverflow},
		MaxWait: turnTimeout,
	})
	apply := partitions.Handle("apply", func(ctx context.Context, a accounts, _ string, c call) (int64, error) {
		if err := c.validate(); err != nil { // the caller may not have checked it
			return 0, partition.Unchanged(err)
		}
		return a.apply(ctx, c)
	})
	return &service{partitions: partitions, load: load, apply: apply}
}

// own serves this process's share of the accounts until ctx is done.
//
// It also stops if the database has another count. While such a process is on the roster, Run fails
// in every process that starts with the right count.
func (s *service) own(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err := s.partitions.Run(ctx, func(ctx context.Context, p int, lease *coordinator.Lease) (accounts, error) {
		loaded, err := s.load(ctx, p, lease)
		if errors.Is(err, partition.ErrCountMismatch) {
			cancel(err)
		}
		return loaded, err
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}
