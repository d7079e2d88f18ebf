package guarded

import (
	"context"
	"fmt"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// ChangeCount moves the accounts of the set with the given name from the store's count to newCount.
// These are steps 2 to 4 of the guard's way to change the count, in docs/partitions.md.
//
// Run must have been stopped in every process. ChangeCount blocks until the leases of any paused
// process have expired. After an error, call it again before you start Run.
func (s *Store) ChangeCount(ctx context.Context, c *coordinator.Coordinator, name string, newCount int) error {
	// 2. A paused process that resumes must not load.
	if _, err := s.db.ExecContext(ctx, `UPDATE layout SET partitions = 0`); err != nil {
		return err
	}

	// 3. A paused process that has already loaded must not write.
	for p := range s.count {
		err := c.Do(ctx, lockKey(name, p), func(ctx context.Context, lease *coordinator.Lease) error {
			return s.guard.Accept(ctx, lease)
		})
		if err != nil {
			return err
		}
	}

	// 4. Move the accounts, and then let the new processes load.
	set := partition.New(c, name, newCount)
	for p := range s.count {
		balances, err := s.readPartition(ctx, p)
		if err != nil {
			return err
		}
		for account := range balances {
			const move = `UPDATE account SET partition = $1 WHERE name = $2`
			if _, err := s.db.ExecContext(ctx, move, set.Of(account), account); err != nil {
				return err
			}
		}
	}
	_, err := s.db.ExecContext(ctx, `UPDATE layout SET partitions = $1`, newCount)
	return err
}

// EarlierResult returns the result of a call of [Ledger.Add] that ran while the set had oldCount
// partitions. If found is false and err is nil, the call did not run then.
//
// This is step 5. Receipts stay with the old partitions, so call it before Add for as long as a
// retry from before the change can still come.
func (s *Store) EarlierResult(ctx context.Context, name string, oldCount int, account, id string) (balance int64, found bool, err error) {
	oldPartition := partition.New(nil, name, oldCount).Of(account)
	receipt, found, err := s.guard.Receipt(ctx, lockKey(name, oldPartition), idempotencyKey(account, id))
	if err != nil || !found {
		return 0, false, err
	}
	balance, err = resultOf(receipt)
	return balance, true, err
}

// lockKey returns the key whose lease owns partition p.
func lockKey(name string, p int) string { return fmt.Sprint(name, "/partition/", p) }
