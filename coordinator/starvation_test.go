package coordinator

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
)

const starvedDelay = time.Second

// starvedElection is the effective election timeout after starveMembers.
var starvedElection = clock.CommitTime(starvedDelay)

// starveMembers makes c believe, for ten seconds, that the members are starved of CPU time.
func starveMembers(c *Coordinator) { c.env.Scheduling.SetPeerDelay(starvedDelay) }

func TestStarvation_SlowCommitIsAwaitedWithoutCopies(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		mustAcquire(t, c, key1, WithTTL(time.Hour)) // opens the session
		starveMembers(c)
		var proposals atomic.Int64
		b.setFault(1, func(apply func(), _ func(error)) {
			proposals.Add(1)
			time.AfterFunc(starvedElection/2, apply)
		})
		_, err := c.TryAcquire(t.Context(), "{"+key1+"}", WithTTL(time.Hour))
		require.NoError(t, err)
		require.EqualValues(t, 1, proposals.Load())
	})
}

func TestStarvation_CloseWaitsForReleaseAndTransfer(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease := mustAcquire(t, c, key1)
		starveMembers(c)
		b.setFault(1, func(apply func(), _ func(error)) { time.AfterFunc(starvedDelay, apply) })
		released := spawn(func() error { return lease.Release(t.Context()) })
		require.NoError(t, c.Shutdown(t.Context()))
		require.NoError(t, <-released)
		require.Greater(t, b.resignTimeout, starvedDelay)
	})
}

func TestStarvation_DeadlockIsDetected(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease := mustAcquire(t, c, key2)
		other := spawnAcquire(t.Context(), c, []string{key1, key2})
		starveMembers(c)
		b.delayQueries(starvedDelay)
		_, err := c.Acquire(lease.Context(), key1, WithWaitTimeout(time.Minute))
		require.ErrorIs(t, err, ErrWouldDeadlock)
		require.NoError(t, lease.Release(t.Context()))
		require.NoError(t, <-other)
	})
}
