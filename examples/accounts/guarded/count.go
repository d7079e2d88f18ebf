package guarded

import (
	"context"
	"fmt"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// ChangeCount moves the accounts of the set with the given name from the database's count to
// newCount. These are steps 2 to 4 of the guard's way to change the count, in
// docs/guides/partitions.md.
//
// Run must have been stopped in every process. ChangeCount blocks until the leases of any paused
// process have expired. After an error, call it again before you start Run.
func (s *Store) ChangeCount(ctx context.Context, c *coordinator.Coordinator, name string, newCount int) error {
	if newCount < 1 || newCount > partition.MaxCount {
		return fmt.Errorf("the new count is %d: must be 1 to %d", newCount, partition.MaxCount)
	}

	// 2. A paused process that resumes must not load, so the stored count must match no program's.
	// Its negative does that, and still tells the old count to a call that repeats a failed one.
	const stopLoads = `UPDATE layout SET partitions = -abs(partitions) RETURNING -partitions`
	var oldCount int
	if err := s.db.QueryRowContext(ctx, stopLoads).Scan(&oldCount); err != nil {
		return err
	}

	// 3. A paused process that has already loaded must not write.
	for p := range oldCount {
		err := c.Do(ctx, lockKey(name, p), func(ctx context.Context, lease *coordinator.Lease) error {
			return s.guard.Accept(ctx, lease)
		})
		if err != nil {
			return err
		}
	}

	// 4. Move the accounts, and let the new processes load. Both commit together. Otherwise a call
	// that fails could leave accounts in partitions that the next call does not read.
	tx, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	set := partition.New(c, name, newCount)
	for p := range oldCount {
		balances, err := s.readPartition(ctx, p)
		if err != nil {
			return err
		}
		for account := range balances {
			const move = `UPDATE account SET partition = $1 WHERE name = $2`
			if _, err := tx.ExecContext(ctx, move, set.Of(account), account); err != nil {
				return err
			}
		}
	}
	if _, err := tx.ExecContext(ctx, `UPDATE layout SET partitions = $1`, newCount); err != nil {
		return err
	}
	return tx.Commit()
}

// EarlierResult returns the result of a call of [Ledger.Add] that ran while the set had oldCount
// partitions. If found is false and err is nil, the call did not run then.
//
// Receipts stay with the old partitions, so call it before Add for as long as callers may retry a
// write from before the change. Unlike Add, it does not compare the amount.
func (s *Store) EarlierResult(ctx context.Context, name string, oldCount int, account, id string) (balance int64, found bool, err error) {
	oldPartition := partition.New(nil, name, oldCount).Of(account)
	receipt, found, err := s.guard.Receipt(ctx, lockKey(name, oldPartition), idempotencyKey(account, id))
	if err != nil || !found {
		return 0, false, err
	}
	balance, err = resultOf(receipt)
	return balance, true, partition.Unchanged(err)
}

// lockKey returns the key whose lease owns partition p.
func lockKey(name string, p int) string { return fmt.Sprint(name, "/partition/", p) }
