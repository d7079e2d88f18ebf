package partition_test

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// Programs store the results. These were computed with Python's hashlib.
func TestOf_NeverChanges(t *testing.T) {
	for key, want := range map[string][2]int{
		"":            {20, 1652},
		"customer/42": {8, 3400},
		"Zoë":         {16, 6048},
	} {
		require.Equal(t, want[0], partition.New(nil, "a", 64).Of(key), key)
		require.Equal(t, want[1], partition.New(nil, "b", 10_000).Of(key), key)
	}
	require.Zero(t, partition.New(nil, "a", 0).Of("key"))
}

func TestOwners(t *testing.T) {
	run(t, 1, 12, func(f *fixture) {
		c := f.cluster.Node(1).Coordinator()
		set := partition.New(c, "orders", f.count)
		for _, key := range []string{"orders/partition/01", "orders/partition/-1", "orders/partition/12", "orders/partition/1/roster"} {
			unrelated, err := c.Acquire(f.Context(), key)
			require.NoError(f, err)
			defer unrelated.ReleaseAsync()
		}
		owners, err := set.Owners(f.Context())
		require.NoError(f, err)
		require.Equal(f, make([]partition.Owner, f.count), owners)
		_, err = set.Owner(f.Context(), 0)
		require.ErrorIs(f, err, partition.ErrNoOwner)

		f.join(3)
		f.settle(soon)
		owners, err = set.Owners(f.Context())
		require.NoError(f, err)
		for n, p := range f.owners() {
			require.Equal(f, p.value(), owners[n].Value)
			owner, err := set.Owner(f.Context(), n)
			require.NoError(f, err)
			require.Equal(f, owners[n], owner)
		}

		other := partition.New(c, "orders", 6)
		_, err = other.Owners(f.Context())
		require.ErrorIs(f, err, partition.ErrCountMismatch)
		for n, want := range map[int]error{0: partition.ErrCountMismatch, -1: coordinator.ErrInvalid, 6: coordinator.ErrInvalid} {
			_, err = other.Owner(f.Context(), n)
			require.ErrorIs(f, err, want)
			for _, err = range other.Observe(f.Context(), n) {
				require.ErrorIs(f, err, want)
			}
		}

		const beyond = 20 // the owners have no such partition
		larger := partition.New(c, "orders", 24)
		_, err = larger.Owner(f.Context(), beyond)
		require.ErrorIs(f, err, partition.ErrCountMismatch)
		for _, err = range larger.Observe(f.Context(), beyond) {
			require.ErrorIs(f, err, partition.ErrCountMismatch)
		}
	})
}

func TestObserve(t *testing.T) {
	run(t, 1, 1, func(f *fixture) {
		ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
		defer cancel()
		next, stop := iter.Pull2(partition.New(f.cluster.Node(1).Coordinator(), "orders", 1).Observe(ctx, 0))
		defer stop()
		expect := func(value string) {
			f.Helper()
			time.Sleep(soon)
			owner, err, _ := next()
			require.NoError(f, err)
			require.Equal(f, value, owner.Value)
		}
		expect("")
		f.join(1)
		expect(f.processes[0].value())
		f.join(1)
		f.stop(f.processes[0])
		expect(f.processes[1].value())
		f.stop(f.processes[1])
		expect("")
		_, err, _ := next()
		require.ErrorIs(f, err, context.DeadlineExceeded)
	})
}
