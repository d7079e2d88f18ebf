package main

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/accounts/internal/dbtest"
	"github.com/palisade-go/palisade/token"
)

// The test follows the README's steps.
func TestChangeCount(t *testing.T) {
	const accounts = 20
	for _, counts := range [][2]int{{16, 8}, {8, 16}} {
		t.Run(fmt.Sprint(counts), func(t *testing.T) {
			oldCount, newCount := counts[0], counts[1]
			ctx := t.Context()
			db, _ := dbtest.New(t)
			cluster := locktest.New(t, 1)

			old := startService(t, cluster, db, oldCount)
			paused := map[string]*ledger{} // as if the old process had paused before its writes
			for i := range accounts {
				account := fmt.Sprint(i)
				require.Equal(t, balanceOf(5), old.do(ctx, call{account, "before", 5}))
				paused[account] = ledgerOf(t, old, account)
			}
			old.stop()

			// The old partitions may have higher tokens than the new ones.
			_, err := db.Exec(`UPDATE account SET last_fence = $1`, token.Max)
			require.NoError(t, err)
			for _, l := range paused {
				l.fence.token = token.Max
			}

			early, err := openStore(ctx, db, newCount)
			require.NoError(t, err)
			_, err = early.load(ctx, 1)
			require.ErrorContains(t, err, "the database has", "a rolling update must not change the count")
			_, err = db.Exec(`UPDATE layout SET partitions = $1, generation = generation + 1`, newCount)
			require.NoError(t, err)
			_, err = old.store.load(ctx, 1)
			require.ErrorContains(t, err, "the database has", "a process that resumes must not load")

			s := startService(t, cluster, db, newCount)
			for account, l := range paused {
				requireBalance(t, 6, l, call{account, "in time", 1})
				require.Equal(t, balanceOf(5), s.do(ctx, call{account, "before", 5}), "a retry")
				_, err := l.apply(ctx, call{account, "late", 1})
				require.ErrorIs(t, err, token.ErrStale)
				require.Equal(t, balanceOf(11), s.do(ctx, call{account, "after", 5}))
			}
		})
	}
}

func TestOwn_EndsWithOldCount(t *testing.T) {
	db, _ := dbtest.New(t)
	s, err := openStore(t.Context(), db, 4)
	require.NoError(t, err)
	_, err = db.Exec(`UPDATE layout SET partitions = 2, generation = generation + 1`)
	require.NoError(t, err)

	old := newService(locktest.New(t, 1).Node(1).Coordinator(), s.count, s.loadAccounts)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	require.ErrorIs(t, old.own(ctx), partition.ErrCountMismatch)
}
