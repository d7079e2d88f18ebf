package election_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/token"
)

// This file contains the recipe "Sharing partitions" of docs/locks.md, and its test.

type partitions struct {
	locks *coordinator.Coordinator
	count int
	work  func(ctx context.Context, partition int, lease *coordinator.Lease) error
}

// run works on this process's share, until ctx is done or the Coordinator stops.
func (p *partitions) run(ctx context.Context) {
	p.repeat(ctx, func() error {
		return p.locks.Do(ctx, "orders/roster", p.followRoster, coordinator.WithShared())
	})
}

// followRoster starts and stops partitions whenever a process joins or leaves the roster.
func (p *partitions) followRoster(ctx context.Context, self *coordinator.Lease) error {
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, stopAll := context.WithCancel(ctx)
	defer stopAll()

	stops := make([]context.CancelFunc, p.count) // nil unless the partition is in our share
	isSelf := func(h coordinator.Holder) bool { return h.Token == self.Token() }
	for roster, err := range p.locks.Watch(ctx, self.Key()) {
		if err != nil {
			return err
		}
		position := slices.IndexFunc(roster.Holders, isSelf)
		for partition, stop := range stops {
			ours := position >= 0 && partition%len(roster.Holders) == position
			switch {
			case ours && stop == nil:
				ctx, cancel := context.WithCancel(ctx)
				stops[partition] = cancel
				workers.Go(func() { p.lead(ctx, partition) })
			case !ours && stop != nil:
				stop()
				stops[partition] = nil
			}
		}
	}
	return nil
}

// lead calls work whenever this process holds the partition's lease.
func (p *partitions) lead(ctx context.Context, partition int) {
	e := election.New(p.locks, fmt.Sprint("orders/partition/", partition))
	p.repeat(ctx, func() error {
		return e.Run(ctx, "", func(ctx context.Context, lease *coordinator.Lease) error {
			return p.work(ctx, partition, lease)
		})
	})
}

// repeat calls f again a second after it returns, until ctx is done or the Coordinator stops.
func (p *partitions) repeat(ctx context.Context, f func() error) {
	for {
		err := f()
		select {
		case <-time.After(time.Second):
			slog.Warn("partitions: starting again", "err", err)
		case <-ctx.Done():
			return
		case <-p.locks.Done():
			return
		}
	}
}

// partitionTest runs the recipe in several clients.
type partitionTest struct {
	*testing.T
	cluster   *locktest.Cluster
	count     int
	processes []partitionProcess
	guard     token.Guard
	failures  chan error // ends one call of work

	mu     sync.Mutex
	owners map[int]*locktest.Node // by partition, while work runs
}

type partitionProcess struct {
	*locktest.Node
	stop func() // waits for run to return
}

func (t *partitionTest) start() {
	node := t.cluster.AddClient()
	p := partitions{locks: node.Coordinator(), count: t.count}
	p.work = func(ctx context.Context, partition int, lease *coordinator.Lease) error {
		assert.NoError(t, t.guard.Accept(lease))
		assert.Nil(t, t.swapOwner(partition, node), "partition %d has two workers", partition)
		defer t.swapOwner(partition, nil)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err := <-t.failures:
			return err
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { p.run(ctx) })
	t.processes = append(t.processes, partitionProcess{node, func() {
		cancel()
		running.Wait()
	}})
}

func (t *partitionTest) swapOwner(partition int, owner *locktest.Node) (previous *locktest.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	previous = t.owners[partition]
	t.owners[partition] = owner
	return previous
}

// removeOldest returns the oldest process, which is no longer expected to have a share.
func (t *partitionTest) removeOldest() partitionProcess {
	oldest := t.processes[0]
	t.processes = t.processes[1:]
	return oldest
}

// requireEven checks after a delay that t.processes work on all partitions, in even shares.
func (t *partitionTest) requireEven(delay time.Duration) {
	t.Helper()
	time.Sleep(delay)
	t.mu.Lock()
	defer t.mu.Unlock()
	shares := make([]int, len(t.processes))
	for partition := range t.count {
		owner := slices.IndexFunc(t.processes, func(p partitionProcess) bool { return p.Node == t.owners[partition] })
		require.NotEqual(t, -1, owner, "partition %d has no worker", partition)
		shares[owner]++
	}
	require.LessOrEqual(t, slices.Max(shares)-slices.Min(shares), 1, "shares: %v", shares)
}

func TestPartitions_SharesStayEven(t *testing.T) {
	for _, count := range []int{2, 12, 13} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				testPartitions(&partitionTest{
					T:        t,
					cluster:  locktest.New(t, 1),
					count:    count,
					failures: make(chan error),
					owners:   map[int]*locktest.Node{},
				})
			})
		})
	}
}

func testPartitions(t *partitionTest) {
	const (
		soon        = 2 * time.Second
		afterExpiry = coordinator.DefaultTTL + soon
	)
	for range 3 {
		t.start()
	}
	t.requireEven(soon)

	t.Log("rollout")
	for range 3 {
		t.start()
		t.requireEven(soon)
		t.removeOldest().stop()
		t.requireEven(soon)
	}

	t.Log("work returns")
	for _, err := range []error{nil, errors.New("failed"), token.ErrStale} {
		t.failures <- err
		t.requireEven(soon)
	}

	t.Log("one lease is lost")
	server := t.cluster.Node(1)
	for _, key := range []string{"orders/roster", "orders/partition/1"} {
		info, err := server.Coordinator().Inspect(t.Context(), key)
		require.NoError(t, err)
		require.NoError(t, server.Coordinator().Revoke(t.Context(), key, info.Holder.Token, "test"))
		t.requireEven(soon)
	}

	t.Log("all leases of a process are lost")
	isolated := t.removeOldest()
	t.cluster.Isolate(isolated.ID())
	t.requireEven(afterExpiry)
	t.cluster.Heal()
	t.processes = append(t.processes, isolated)
	t.requireEven(afterExpiry)

	t.Log("outage")
	server.Kill()
	time.Sleep(time.Minute)
	server.Restart()
	t.requireEven(2 * afterExpiry)

	t.Log("crash")
	t.removeOldest().Kill()
	t.requireEven(afterExpiry)

	t.Log("shutdown")
	require.NoError(t, t.removeOldest().Coordinator().Shutdown(t.Context()))
	t.requireEven(soon)
}
