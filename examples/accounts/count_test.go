package main

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token"
)

// changeCount does steps 2 to 4 of "Changing the count" in docs/partitions.md. Run must have been
// stopped in every process. It blocks until the leases of any paused process have expired.
func changeCount(ctx context.Context, c *coordinator.Coordinator, s *store, newCount int) error {
	if _, err := s.db.ExecContext(ctx, `UPDATE layout SET partitions = 0`); err != nil {
		return err
	}

	for p := range s.count {
		err := c.Do(ctx, fmt.Sprint(setName, "/partition/", p), func(ctx context.Context, lease *coordinator.Lease) error {
			return s.guard.Accept(ctx, lease)
		})
		if err != nil {
			return err
		}
	}

	balances, err := readBalances(ctx, s.db)
	if err != nil {
		return err
	}
	set := partition.New(c, setName, newCount)
	for account := range balances {
		if _, err := s.db.ExecContext(ctx, `UPDATE account SET partition = $1 WHERE name = $2`, set.Of(account), account); err != nil {
			return err
		}
	}
	_, err = s.db.ExecContext(ctx, `UPDATE layout SET partitions = $1`, newCount)
	return err
}

// doAfterChange is service.do with step 5: it first looks for a receipt under the old count.
func doAfterChange(ctx context.Context, s *service, oldCount int, c call) answer {
	oldPartition := partition.New(nil, setName, oldCount).Of(c.Account)
	receipt, found, err := s.store.guard.Receipt(ctx, fmt.Sprint(setName, "/partition/", oldPartition), c.idempotencyKey())
	switch {
	case err != nil:
		return failure(err)
	case found:
		return answer{http.StatusOK, string(receipt.Value)}
	}
	return s.do(ctx, c)
}

func TestChangeCount(t *testing.T) {
	const accounts = 40
	for _, counts := range [][2]int{{16, 8}, {8, 16}} {
		t.Run(fmt.Sprint(counts), func(t *testing.T) {
			oldCount, newCount := counts[0], counts[1]
			ctx := t.Context()
			db, _ := newDatabase(t)
			cluster := locktest.New(t, 1)
			c := cluster.Node(1).Coordinator()

			old, stop := startService(t, cluster, db, oldCount)
			paused := map[call]*ledger{} // as if the old process had paused before its writes
			for i := range accounts {
				deposit := call{Account: fmt.Sprint(i), ID: "before", Cents: 5}
				require.Equal(t, answer{http.StatusOK, "5"}, old.do(ctx, deposit))
				paused[deposit] = ledgerOf(t, old, deposit.Account)
			}
			stop()

			// load reports whether a process with the given count can work.
			load := func(count int) error {
				s := &store{db: db, guard: old.store.guard, count: count}
				return c.Do(ctx, setName+"/partition/0", func(ctx context.Context, lease *coordinator.Lease) error {
					_, err := s.load(ctx, 0, lease)
					return err
				})
			}
			require.ErrorContains(t, load(newCount), "the database has", "a rolling update must not change the count")
			require.NoError(t, changeCount(ctx, c, old.store, newCount))
			require.ErrorContains(t, load(oldCount), "the database has", "a process that resumes must not load")

			for deposit, l := range paused {
				_, err := l.apply(ctx, call{Account: deposit.Account, ID: "late", Cents: 1})
				require.ErrorIs(t, err, token.ErrStale)
			}
			s, _ := startService(t, cluster, db, newCount)
			for deposit := range paused {
				require.Equal(t, answer{http.StatusOK, "5"}, doAfterChange(ctx, s, oldCount, deposit))
				deposit.ID = "after"
				require.Equal(t, answer{http.StatusOK, "10"}, doAfterChange(ctx, s, oldCount, deposit))
			}
		})
	}
}
