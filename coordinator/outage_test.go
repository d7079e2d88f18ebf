package coordinator_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
)

// outage is a cluster in which one process is about to be isolated.
type outage struct {
	cluster *locktest.Cluster
	subject *locktest.Node           // the process to isolate
	peer    *coordinator.Coordinator // leads all groups and stays connected
	a, b    string                   // keys in groups 1 and 2
	length  time.Duration
}

// forEachOutage runs test in virtual time, for a member and a client, and for two
// outages. The short one ends after the process has given up its requests, but before
// the groups expire them. The long one ends after both.
func forEachOutage(t *testing.T, test func(*testing.T, *outage)) {
	for _, kind := range []string{"member", "client"} {
		for _, length := range []time.Duration{outageTTL * 92 / 100, 2 * outageTTL} {
			t.Run(fmt.Sprintf("%s/%v", kind, length), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := locktest.New(t, 3)
					o := &outage{cluster: c, subject: c.Node(1), peer: c.Node(2).Coordinator(), length: length}
					o.a, o.b = c.KeyIn(1, "a"), c.KeyIn(2, "b")
					if kind == "client" {
						o.subject = c.AddClient()
						require.NoError(t, o.subject.WaitReady(t.Context()))
					}
					require.NoError(t, c.MoveLeader(t.Context(), o.a, 2))
					require.NoError(t, c.MoveLeader(t.Context(), o.b, 2))
					time.Sleep(2 * locktest.ElectionTimeout) // every process learns of the new leaders
					test(t, o)
				})
			})
		}
	}
}

// outageTTL is long enough for a process to reconnect within a tenth of it.
const outageTTL = 30 * time.Second

// block makes the peer hold key.
func (o *outage) block(t *testing.T, key string) *coordinator.Lease {
	lease, err := o.peer.Acquire(t.Context(), key)
	require.NoError(t, err)
	return lease
}

// wait makes the subject request keys, and returns once it is queued for the last one.
// The channel receives the error of the call.
func (o *outage) wait(ctx context.Context, t *testing.T, keys []string, opts ...coordinator.AcquireOption) <-chan error {
	result := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(ctx, 4*outageTTL)
		defer cancel()
		_, err := o.subject.Coordinator().AcquireAll(ctx, keys, append(opts, coordinator.WithTTL(outageTTL))...)
		result <- err
	}()
	time.Sleep(locktest.ElectionTimeout)
	require.Len(t, o.inspect(t, keys[len(keys)-1]).Waiters, 1)
	return result
}

func (o *outage) inspect(t *testing.T, key string) coordinator.KeyInfo {
	info, err := o.peer.Inspect(t.Context(), key)
	require.NoError(t, err)
	return info
}

// run isolates the subject, calls during, and heals the network at the end of the outage.
func (o *outage) run(during func()) {
	o.cluster.Isolate(o.subject.ID())
	during()
	time.Sleep(o.length)
	o.cluster.Heal()
}

func TestOutage_RevokedWaiterFails(t *testing.T) {
	forEachOutage(t, func(t *testing.T, o *outage) {
		blocker := o.block(t, o.b)
		result := o.wait(t.Context(), t, []string{o.b})
		o.run(func() {
			require.NoError(t, o.peer.Revoke(t.Context(), o.b, o.inspect(t, o.b).Waiters[0].Token, "stuck"))
		})
		require.NoError(t, blocker.Release(t.Context()))
		var revoked *coordinator.RevokedError
		require.ErrorAs(t, <-result, &revoked)
		require.Equal(t, "stuck", revoked.Reason)
	})
}

// AcquireAll starts again if it loses a key while it waits for another, but not if
// either request was revoked.
func TestOutage_RevokedSetDoesNotRestart(t *testing.T) {
	for _, part := range []string{"held", "waiting"} {
		t.Run(part, func(t *testing.T) {
			forEachOutage(t, func(t *testing.T, o *outage) {
				blocker := o.block(t, o.b)
				result := o.wait(t.Context(), t, []string{o.a, o.b})
				key, tok := o.a, o.inspect(t, o.a).Holder.Token
				if part == "waiting" {
					key, tok = o.b, o.inspect(t, o.b).Waiters[0].Token
				}
				o.run(func() { require.NoError(t, o.peer.Revoke(t.Context(), key, tok, "stuck")) })
				require.NoError(t, blocker.Release(t.Context()))
				require.ErrorIs(t, <-result, coordinator.ErrRevoked)
			})
		})
	}
}

var delays = []coordinator.AcquireOption{coordinator.WithMinHold(12 * time.Hour), coordinator.WithLockDelay(outageTTL)}

// AcquireAll has a and waits for b when the outage begins. No caller received a.
func TestOutage_RestartedSetLeavesNoDelay(t *testing.T) {
	forEachOutage(t, func(t *testing.T, o *outage) {
		blocker := o.block(t, o.b)
		result := o.wait(t.Context(), t, []string{o.a, o.b}, delays...)
		o.run(func() {})
		healed := time.Now()
		require.NoError(t, blocker.Release(t.Context()))
		require.NoError(t, <-result)
		require.Less(t, time.Since(healed), outageTTL/2)
	})
}

// The group grants the key to a waiter that cannot learn of it.
func TestOutage_UnseenGrantLeavesNoDelay(t *testing.T) {
	forEachOutage(t, func(t *testing.T, o *outage) {
		blocker := o.block(t, o.b)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		result := o.wait(ctx, t, []string{o.b}, delays...)
		o.run(func() {
			require.NoError(t, blocker.Release(t.Context()))
			cancel()
		})
		require.ErrorIs(t, <-result, context.Canceled)
		time.Sleep(outageTTL / 2)
		info := o.inspect(t, o.b)
		require.Nil(t, info.Holder)
		require.Empty(t, info.Delayed)
	})
}

// The process's clock is slow, so it learns of the expiry before its own
// validity ends. It has no request left to cancel.
func TestOutage_EarlyExpiryLeavesNoDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		o := &outage{cluster: c, subject: c.AddClient(), peer: c.Node(2).Coordinator(), length: 2 * outageTTL}
		require.NoError(t, o.subject.WaitReady(t.Context()))
		a, b := c.KeyIn(1, "a"), c.KeyIn(2, "b")
		blocker := o.block(t, b)
		result := o.wait(t.Context(), t, []string{a, b}, delays...)
		o.subject.Clock().SetRate(0.25)
		o.run(func() {})
		require.NoError(t, blocker.Release(t.Context()))
		require.NoError(t, <-result)
	})
}

func TestOutage_ReturnedLeaseKeepsDelay(t *testing.T) {
	forEachOutage(t, func(t *testing.T, o *outage) {
		lease, err := o.subject.Coordinator().Acquire(t.Context(), o.a, append(delays, coordinator.WithTTL(outageTTL))...)
		require.NoError(t, err)
		o.run(func() {})
		require.ErrorIs(t, lease.Release(t.Context()), coordinator.ErrLeaseLost)
		time.Sleep(outageTTL / 2)
		require.Len(t, o.inspect(t, o.a).Delayed, 1)
	})
}

// Validity is measured from the time a renewal was sent, so on a slow network no renewal
// can provide almost 0.9 × TTL.
func TestEnsureRemaining_RenewsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const latency = 20 * time.Millisecond
		c := locktest.New(t, 1)
		n := c.AddClient()
		keys := []string{c.KeyIn(1, "a"), c.KeyIn(2, "b"), c.KeyIn(3, "c")}
		set, err := n.Coordinator().AcquireAll(t.Context(), keys, coordinator.WithTTL(outageTTL))
		require.NoError(t, err)
		c.Delay(1, n.ID(), latency, latency)
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		const validity = outageTTL * 9 / 10
		start := time.Now()
		require.ErrorIs(t, set.EnsureRemaining(ctx, validity-latency/2), coordinator.ErrUnavailable)
		require.Less(t, time.Since(start), 2*latency)

		// The groups are renewed concurrently, so a set loses only one round trip.
		time.Sleep(10 * latency)
		require.NoError(t, set.EnsureRemaining(ctx, validity-2*latency))
		require.NoError(t, set.Release(ctx))
	})
}
