package coordinator_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

// outage is a cluster in which one process is about to be isolated.
type outage struct {
	cluster *locktest.Cluster
	subject *locktest.Node           // the process to isolate
	peer    *coordinator.Coordinator // leads all groups and stays connected
	a, b    string                   // keys in groups 1 and 2
	length  time.Duration
	rate    float64 // of the subject's clock during the outage
}

const outageTTL = 12 * harness.ElectionTimeout

// newOutage returns the smallest cluster in which a client or a member can be isolated.
func newOutage(t *testing.T, client bool) *outage {
	members := 3
	if client {
		members = 1
	}
	c := locktest.New(t, members, locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Groups = 2
		cfg.ElectionTimeout = harness.ElectionTimeout
	}))
	o := &outage{cluster: c, peer: c.Node(1).Coordinator()}
	if client {
		o.subject = c.AddClient()
	} else {
		o.subject = c.Node(2)
	}
	return o
}

// prepare sets up the next outage, on keys that start with name.
func (o *outage) prepare(t *testing.T, name string, length time.Duration, rate float64) {
	t.Logf("%s outage", name)
	o.length, o.rate = length, rate
	o.a, o.b = o.cluster.KeyIn(1, name+"-a"), o.cluster.KeyIn(2, name+"-b")
	require.NoError(t, o.subject.WaitAvailable(t.Context()))
	require.NoError(t, o.cluster.MoveLeader(t.Context(), o.a, 1))
	require.NoError(t, o.cluster.MoveLeader(t.Context(), o.b, 1))
	time.Sleep(harness.ElectionTimeout) // every process learns of the new leaders
}

// forEachOutage runs test in virtual time, for a member and a client, and for two
// outages. The short one ends after the process has given up its requests, but before
// the groups expire them. The long one ends after both, and after a client has dropped its
// connection, so that the client learns the outcome from a state copy.
//
// With equal clocks, only a tenth of the TTL separates those two events, and the process
// must reconnect in that time. That would take a TTL of many election timeouts, which is
// expensive to simulate. So the process's clock runs fast during the short outage.
func forEachOutage(t *testing.T, test func(*testing.T, *outage)) {
	for _, kind := range []string{"member", "client"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := newOutage(t, kind == "client")
				o.prepare(t, "short", outageTTL/3, 4)
				test(t, o)
				o.prepare(t, "long", 2*outageTTL, 1)
				test(t, o)
			})
		})
	}
}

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
	time.Sleep(harness.ElectionTimeout / 4)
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
	o.subject.Clock().SetRate(o.rate)
	during()
	time.Sleep(o.length)
	o.subject.Clock().SetRate(min(o.rate, 1)) // a fast clock would lose every new lease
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

// The first input after a suspension both ends the held key's validity and reports its revocation.
// The attempt is then already lost, so only the check before the next attempt can fail the call.
func TestSuspension_RevokedSetDoesNotRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newOutage(t, true)
		o.prepare(t, "no", 0, 1)
		blocker := o.block(t, o.b)
		result := o.wait(t.Context(), t, []string{o.a, o.b})
		held := o.inspect(t, o.a).Holder.Token
		o.subject.Clock().Advance(outageTTL)
		require.NoError(t, o.peer.Revoke(t.Context(), o.a, held, "stuck"))
		require.NoError(t, blocker.Release(t.Context()))
		require.ErrorIs(t, <-result, coordinator.ErrRevoked)
	})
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
		o := newOutage(t, true)
		o.prepare(t, "long", 2*outageTTL, 0.25)
		blocker := o.block(t, o.b)
		result := o.wait(t.Context(), t, []string{o.a, o.b}, delays...)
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
