package coordinator

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// Only the log decides whether a batch took effect.
func TestRenewal_IgnoresProposalResult(t *testing.T) {
	for name, fault := range map[string]proposalFault{
		"error":       func(apply func(), done func(error)) { apply(); done(errInjected) },
		"no response": func(apply func(), _ func(error)) { apply() },
	} {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				lease := mustAcquire(t, c, key1)
				b.setFault(1, fault)
				time.Sleep(5 * DefaultTTL)
				require.NoError(t, lease.Release(t.Context()))
			})
		})
	}
}

func TestRenewal_OutageAffectsOnlyItsGroup(t *testing.T) {
	for name, fault := range map[string]proposalFault{"error": rejectProposal, "no response": dropProposal} {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				affected, other := mustAcquire(t, c, key1), mustAcquire(t, c, key2)
				outage := func(d time.Duration, want State) {
					b.setFault(1, fault)
					time.Sleep(d)
					require.Equal(t, want, affected.State())
					require.Equal(t, StateActive, other.State())
					b.setFault(1, nil)
					time.Sleep(time.Second)
				}
				outage(DefaultTTL/2, StateAtRisk)
				require.Equal(t, StateActive, affected.State())

				outage(2*DefaultTTL, StateLost)
				require.EqualValues(t, 1, bridge.AdminOf(c).Counters().LostRenewalTimeout)
				require.Greater(t, mustAcquire(t, c, key1).Token(), affected.Token())
			})
		})
	}
}

// newIdleCall returns a call in a group whose goroutine has stopped.
func newIdleCall(t *testing.T, c *Coordinator, ttl time.Duration) *call {
	require.NoError(t, c.Close())
	g := c.view().groups[0]
	cl := g.startCall(c.newLeaseState(&request{view: c.view(), acquireOptions: acquireOptions{ttl: ttl}}), session.Request{})
	g.calls[cl.ref], g.woken = cl, 0
	return cl
}

func TestRenewal_EachOutageIsReportedAlike(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var events recorder
		c, b := openFake(t, ClientConfig{Observers: []Observer{&events}})
		lease := mustAcquire(t, c, key1)
		const outages = 2
		for range outages {
			resume := b.holdProposals(1)
			time.Sleep(DefaultTTL * 5 / 8) // persistent, but too short for a loss
			resume()
			time.Sleep(DefaultTTL)
		}
		require.NoError(t, lease.Release(t.Context()))
		require.NoError(t, c.Close())
		var persistent []bool
		for _, e := range events {
			if e, ok := e.(*RenewalEvent); ok && e.Failing {
				persistent = append(persistent, e.Persistent)
			}
		}
		require.Equal(t, []bool{false, true, false, true}, persistent)
	})
}

func TestGroup_GrantDuringOutageAdvancesPersistentEvent(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		cl := newIdleCall(t, c, 40*time.Second)
		cl.group.renewalFailing.Store(true)
		cl.group.persistentAt = c.now().Add(time.Minute)

		cl.group.handleEffect(session.Granted{Ref: cl.ref, Handoff: true}, c.now())
		require.Equal(t, c.now().Add(10*time.Second), cl.group.persistentAt)
		require.True(t, wait.IsClosed(cl.owner.atRiskChan()))
	})
}

// A rejected request must stop counting against MaxRequests before its caller
// returns.
func TestGroup_FinishesRejectedRequestBeforeResponding(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		cl := newIdleCall(t, c, time.Hour)
		cl.result = make(chan callResult) // unbuffered, to pause handleEffect
		go cl.group.handleEffect(session.Rejected{Ref: cl.ref, Reason: statemachine.RejectedQueueFull}, c.now())
		synctest.Wait()
		unfinished := cl.owner.unfinished

		require.ErrorIs(t, (<-cl.result).err, ErrLimitExceeded)
		require.Zero(t, unfinished)
		require.Equal(t, 1, cl.group.woken)
	})
}

func TestGroup_BacksOffAfterSlowYield(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		require.NoError(t, c.Close())
		g := c.view().groups[0]
		g.yield.gosched = func() { time.Sleep(30 * time.Millisecond) }
		yields := func(woken int, handoff bool) bool {
			start := time.Now()
			g.woken, g.handoff = woken, handoff
			g.yieldToCallers()
			return time.Since(start) > 0
		}
		require.False(t, yields(1, false))
		require.True(t, yields(100, false)) // 30 ms is not slow for 100 callers
		require.True(t, yields(2, false))

		time.Sleep(3*time.Second - time.Nanosecond)
		require.False(t, yields(1000, false))
		time.Sleep(time.Nanosecond)
		require.True(t, yields(1, true))
	})
}

// No caller can release a set that was lost between activation and delivery.
func TestLeaseState_UndeliveredSetIsReleasedOnLoss(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		r, err := c.newRequest("AcquireAll", []string{key1, key2}, false, []AcquireOption{WithRequestID("id")})
		require.NoError(t, err)
		r.values = t.Context()
		require.NoError(t, c.route(t.Context(), r))
		s := c.newLeaseState(r)
		require.NoError(t, c.acquireGroups(t.Context(), r, s))

		s.lose(s.parts[0], LossExpired, nil)
		require.ErrorIs(t, s.deliver(), ErrLeaseLost)
		_, err = c.TryAcquireAll(t.Context(), r.keys)
		require.NoError(t, err)
	})
}

// A goroutine woken by one of the lease's channels must see the final state.
func TestLeaseState_SignalsFireLast(t *testing.T) {
	c := newCoordinator(ClientConfig{}.withDefaults(), statemachine.Process{Node: 1}, hooks.From(t.Context()))
	defer c.events.close()
	r := &request{values: t.Context()}
	s := c.newLeaseState(r)
	require.NoError(t, c.register(s))
	done, finished := s.doneChan(), s.finishedChan()

	var doneBeforeCancel bool
	s.ctx = &leaseContext{cancel: func(error) { doneBeforeCancel = wait.IsClosed(done) }}
	c.mu.Lock() // pauses unregister
	go func() { _ = s.releaseAsync("Release") }()
	<-done
	require.False(t, doneBeforeCancel)
	require.Never(t, func() bool { return wait.IsClosed(finished) }, 20*time.Millisecond, time.Millisecond)
	c.mu.Unlock()
	<-finished
}

func TestAcquire_WaitsThroughOutage(t *testing.T) {
	for name, tt := range map[string]struct {
		keys     []string
		down     []statemachine.GroupID
		outage   time.Duration
		requeues uint64
	}{
		"one key":                {[]string{key2}, []statemachine.GroupID{2}, 20 * time.Second, 1},
		"granted group":          {[]string{key1, key2}, []statemachine.GroupID{1}, 20 * time.Second, 0},
		"granted group, briefly": {[]string{key1, key2}, []statemachine.GroupID{1}, 8 * time.Second, 0},
		"queued group":           {[]string{key1, key2}, []statemachine.GroupID{2}, 20 * time.Second, 1},
		"both groups":            {[]string{key1, key2}, []statemachine.GroupID{1, 2}, 20 * time.Second, 0},
	} {
		for variant, opts := range map[string][]AcquireOption{"no ID": nil, "ID": {WithRequestID("id")}} {
			t.Run(name+"/"+variant, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, b := openFakeCluster(t, ClientConfig{}, 2, time.Second)
					holder := mustAcquire(t, c, key2, WithTTL(time.Hour))
					var set *LeaseSet
					result := spawn(func() (err error) {
						set, err = c.AcquireAll(t.Context(), tt.keys, opts...)
						return err
					})
					for _, fault := range []proposalFault{dropProposal, nil, rejectProposal, nil} {
						for _, g := range tt.down {
							b.setFault(g, fault)
						}
						time.Sleep(tt.outage)
					}
					require.Empty(t, result)
					require.GreaterOrEqual(t, c.Status().Requeues, 2*tt.requeues)
					require.Zero(t, bridge.AdminOf(c).Counters().LostRenewalTimeout)

					require.NoError(t, holder.Release(t.Context()))
					require.NoError(t, <-result)
					require.Equal(t, StateActive, set.State())
					require.False(t, wait.IsClosed(set.AtRisk()), "the outage ended before the grant")
					for _, key := range tt.keys {
						info, err := c.Inspect(t.Context(), key)
						require.NoError(t, err)
						tok, _ := set.Token(key)
						require.Equal(t, info.Holder.Token, tok)
						require.Empty(t, info.Waiters)
					}
					require.NoError(t, set.Release(t.Context()))
					require.Zero(t, c.Status().Requests)
				})
			})
		}
	}
}

func TestAcquireAll_DoesNotRestartAfterMaxHold(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		mustAcquire(t, c, key2)
		_, err := c.AcquireAll(t.Context(), []string{key1, key2}, WithMaxHold(time.Second), WithWaitTimeout(time.Minute))
		require.ErrorIs(t, err, ErrLeaseLost)
	})
}

// The groups may report on an attempt after restart has abandoned it.
func TestLeaseState_RestartIgnoresEarlierAttempt(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		first := newIdleCall(t, c, time.Hour)
		s := first.owner
		lost := &groupLease{group: first.group, owner: s, contended: true}
		s.addPart(first, lost)
		second := c.view().groups[1].startCall(s, session.Request{})
		s.lose(lost, LossRenewalTimeout, nil)
		require.True(t, s.restart())

		s.addPart(second, &groupLease{group: second.group, owner: s})
		s.lose(lost, LossExpired, nil)
		require.Empty(t, s.parts)
		require.NoError(t, s.err())
		require.False(t, wait.IsClosed(s.contendedChan()))
		require.False(t, s.restart())
	})
}

func TestLeaseState_RestartReleasesOtherParts(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		r, err := c.newRequest("AcquireAll", []string{key1, key2}, false, nil)
		require.NoError(t, err)
		s := c.newLeaseState(r)
		for _, part := range r.claimsByGroup() {
			require.NoError(t, part.group.startCall(s, session.Request{Claims: part.claims, TTL: r.ttl}).wait(t.Context(), nil).err)
		}
		s.lose(s.parts[0], LossExpired, nil)
		require.True(t, s.restart())
		_, err = c.TryAcquire(t.Context(), key2)
		require.NoError(t, err)
	})
}

// A batch that is applied after a revocation does not renew the revoked lease. After a
// reconnect, both arrive in one input.
func TestGroup_RevokesBeforePublishingRenewal(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease, g := mustAcquire(t, c, key1), c.view().groups[0]
		proposed := make(chan func(), 1)
		b.setFault(1, func(apply func(), _ func(error)) { proposed <- apply })
		renew := <-proposed
		b.setFault(1, nil)

		before, atLoss := g.lastRenewal.Load(), int64(0)
		ctx := lease.Context().(*leaseContext)
		cancel := ctx.cancel
		ctx.cancel = func(err error) { atLoss = g.lastRenewal.Load(); cancel(err) }

		b.Subscribe(1, g.route.Owner(), g)() // replaces the subscription, and cancels it
		b.cluster.Apply(1, statemachine.Batch{Commands: []statemachine.Command{
			statemachine.Revoke{Key: key1, Token: lease.Token(), Revocation: statemachine.Revocation{By: "node 2", Reason: "test"}},
		}})
		renew()
		b.Subscribe(1, g.route.Owner(), g)
		synctest.Wait()
		require.ErrorIs(t, lease.Err(), ErrRevoked)
		require.Equal(t, before, atLoss)
		require.Greater(t, g.lastRenewal.Load(), before)
	})
}

func TestGroup_BacklogElsewhereHoldsUpOnlyAcquires(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		ttl := protocol.MinTTL(protocol.MinElectionTimeout)
		lease, err := c.Acquire(t.Context(), key1, WithTTL(ttl))
		require.NoError(t, err)
		defer lease.ReleaseAsync()
		groups := c.view().groups
		groups[1].backlogSource.Store(1)

		// The acquires exceed what a session may send without credit.
		const calls = 50
		b.setFault(1, func(apply func(), _ func(error)) { time.AfterFunc(time.Millisecond, apply) })
		metadata := WithMetadata(strings.Repeat("m", statemachine.MaxMetadataBytes))
		results := make(chan error, calls)
		for i := range calls {
			go func() {
				results <- c.Do(t.Context(), fmt.Sprint("{", key1, "}", i), func(context.Context, *Lease) error { return nil }, metadata)
			}()
		}
		time.Sleep(2 * ttl)
		require.NoError(t, lease.Err())
		_, err = c.TryAcquire(t.Context(), key1)
		require.ErrorIs(t, err, ErrUnavailable)
		require.ErrorContains(t, err, "group 1 is overloaded")

		groups[1].inputs.Wake() // it then finds that it has no backlog
		time.Sleep(ttl / 10)
		require.Len(t, results, calls)
	})
}

// The request that overlapping tries share is shed at the deadline of the first.
func TestGroup_SharedTrySucceedsAfterOverload(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		groups := c.view().groups
		groups[1].backlogSource.Store(1) // group 1 gets no credit
		b.setFault(1, func(apply func(), _ func(error)) { time.AfterFunc(time.Millisecond, apply) })
		metadata := WithMetadata(strings.Repeat("m", statemachine.MaxMetadataBytes))
		for i := range 50 {
			spawnAcquire(t.Context(), c, []string{fmt.Sprint("{", key1, "}", i)}, metadata)
		}
		try := func() <-chan error {
			return spawn(func() error {
				_, err := c.TryAcquire(t.Context(), key1, WithRequestID("job"))
				return err
			})
		}
		time.Sleep(time.Second)
		first := try()
		time.Sleep(c.responseTimeout() / 2)
		try()
		require.ErrorContains(t, <-first, "group 1 is overloaded")
		last := try()

		groups[1].inputs.Wake() // ends the overload
		require.NoError(t, <-last)
	})
}
