package coordinator

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

var bothKeys = []string{key1, key2}

// holdProposals keeps the proposals to group from being applied until resume is called.
func (b *fakeMember) holdProposals(group statemachine.GroupID) (resume func()) {
	var held []func()
	b.setFault(group, func(apply func(), _ func(error)) {
		b.mu.Lock()
		defer b.mu.Unlock()
		held = append(held, apply)
	})
	return func() {
		synctest.Wait()
		b.setFault(group, nil)
		for _, apply := range held {
			apply()
		}
		synctest.Wait()
	}
}

// holdersOfKey2 returns the leases and delays of key2.
func (b *fakeMember) holdersOfKey2() []statemachine.Holder {
	synctest.Wait()
	return b.Holders(2, []statemachine.Claim{{Key: key2}})
}

// startWithEarlyPart starts an AcquireAll of both keys. It has key2, and group 1 does not answer
// until resume is called. *set is valid once the result has been received.
func startWithEarlyPart(ctx context.Context, t *testing.T, c *Coordinator, b *fakeMember, opts ...AcquireOption) (set **LeaseSet, result <-chan error, resume func()) {
	t.Helper()
	set = new(*LeaseSet)
	resume = b.holdProposals(1)
	result = spawn(func() (err error) {
		*set, err = c.AcquireAll(ctx, bothKeys, opts...)
		return err
	})
	require.Len(t, b.holdersOfKey2(), 1)
	return set, result, resume
}

func TestMulticall_WithdrawsEarlyPartWithoutDelay(t *testing.T) {
	type env struct {
		c      *Coordinator
		resume func()
		cancel func()
	}
	tests := map[string]func(env){
		"conflict":     func(e env) { e.resume() },
		"silent group": func(e env) { time.Sleep(deadlock.EarlyLimit(e.c.electionTimeout())) },
		"cancellation": func(e env) { e.cancel() },
		"close":        func(e env) { _ = e.c.Close() },
	}
	for name, event := range tests {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				mustAcquire(t, c, key1)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				_, _, resume := startWithEarlyPart(ctx, t, c, b, WithMinHold(time.Hour), WithLockDelay(time.Minute))
				defer resume()
				event(env{c, resume, cancel})
				require.Empty(t, b.holdersOfKey2())
			})
		})
	}
}

func TestMulticall_KeepsEarlierPartAndQueuesBehindWaiter(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		reader := mustAcquire(t, c, key2, WithShared())
		writer := spawn(func() error {
			return c.Do(t.Context(), key2, func(context.Context, *Lease) error { return nil })
		})
		result := spawnAcquire(t.Context(), c, bothKeys, WithShared())
		require.Empty(t, result, "the request passed the writer")
		_, err := c.TryAcquire(t.Context(), key1)
		require.ErrorIs(t, err, ErrLocked)

		require.NoError(t, reader.Release(t.Context()))
		require.NoError(t, <-writer)
		require.NoError(t, <-result)
	})
}

// The withdrawal cannot commit, but the request still takes its turn in the first group.
func TestMulticall_DoesNotWaitForWithdrawal(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		blocker := mustAcquire(t, c, key1)
		_, result, resume1 := startWithEarlyPart(t.Context(), t, c, b)
		resume2 := b.holdProposals(2)
		resume1()
		require.NoError(t, blocker.Release(t.Context()))
		_, err := c.TryAcquire(t.Context(), key1)
		require.ErrorIs(t, err, ErrLocked)
		resume2()
		require.NoError(t, <-result)
	})
}

func TestMulticall_StopsAtFailingGroup(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		b.setFault(1, rejectProposal)
		defer b.setFault(1, nil)
		spawnAcquire(t.Context(), c, []string{key1})
		spawnAcquire(t.Context(), c, bothKeys)
		require.Empty(t, b.holdersOfKey2())
	})
}

func TestMulticall_ReportsContentionOnlyOfKeptPart(t *testing.T) {
	for name, kept := range map[string]bool{"kept": true, "withdrawn": false} {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				set, result, resume := startWithEarlyPart(t.Context(), t, c, b)
				spawn(func() error {
					return c.Do(t.Context(), key2, func(context.Context, *Lease) error { return nil })
				})
				if !kept {
					time.Sleep(deadlock.EarlyLimit(c.electionTimeout()))
				}
				resume()
				require.NoError(t, <-result)
				require.Equal(t, kept, wait.IsClosed((*set).Contended()))
			})
		})
	}
}

func TestMulticall_RequestsLostEarlyPartAgain(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		set, result, resume := startWithEarlyPart(t.Context(), t, c, b, WithMaxHold(time.Hour))
		early := b.holdersOfKey2()[0]
		b.cluster.Apply(2, statemachine.Batch{Commands: []statemachine.Command{statemachine.ExpireMaxHold{Lease: early.Lease}}})
		require.Empty(t, b.holdersOfKey2())
		resume()
		require.NoError(t, <-result)
		tok, _ := (*set).Token(key2)
		require.Greater(t, tok, early.Token)
		require.Zero(t, c.counters.losses[LossMaxHold].Load())
	})
}

func TestMulticall_RevokedEarlyPartFailsRequest(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		_, result, resume := startWithEarlyPart(t.Context(), t, c, b)
		revoke := statemachine.Revoke{Key: key2, Token: b.holdersOfKey2()[0].Token}
		b.cluster.Apply(2, statemachine.Batch{Commands: []statemachine.Command{revoke}})
		resume()
		require.ErrorIs(t, <-result, ErrRevoked)
		require.Empty(t, b.holdersOfKey2())
	})
}

// The holder of key1 asks for key2 while the AcquireAll that waits for key1 is withdrawing it.
func TestMulticall_EarlyPartCausesNoDeadlockError(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		outer := mustAcquire(t, c, key1)
		_, _, resume1 := startWithEarlyPart(t.Context(), t, c, b)
		inner := spawnAcquire(outer.Context(), c, []string{key2})
		resume2 := b.holdProposals(2)
		resume1()
		time.Sleep(3 * time.Second)
		resume2()
		require.NoError(t, <-inner)
	})
}

func TestMulticall_TryWaitsForTentativeHolder(t *testing.T) {
	tests := map[string]struct {
		blocked bool // key1 is locked
		want    error
	}{
		"withdrawn": {blocked: true},
		"confirmed": {want: ErrLocked},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				if tc.blocked {
					mustAcquire(t, c, key1)
				}
				resume := b.holdProposals(1)
				spawn(func() error {
					_, err := c.TryAcquireAll(t.Context(), bothKeys)
					return err
				})
				start := time.Now()
				result := spawn(func() error {
					_, err := c.TryAcquire(t.Context(), key2)
					return err
				})
				require.Empty(t, result)
				resume()
				require.ErrorIs(t, <-result, tc.want)
				require.LessOrEqual(t, time.Since(start), tentativeBackoff)
			})
		})
	}
}

// A scheduled job tries key2 just when an AcquireAll has been granted it early.
func TestMulticall_EarlyPartOfWaitingRequestFailsNoTry(t *testing.T) {
	for _, opts := range [][]AcquireOption{nil, {WithMinHold(time.Minute)}} {
		for blocked, want := range map[bool]error{true: nil, false: ErrLocked} {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				if blocked {
					mustAcquire(t, c, key1)
				}
				_, _, resume := startWithEarlyPart(t.Context(), t, c, b, opts...)
				start := time.Now()
				job := spawn(func() error {
					_, err := c.TryAcquire(t.Context(), key2, opts...)
					return err
				})
				resume()
				require.ErrorIs(t, <-job, want)
				require.Less(t, time.Since(start), c.electionTimeout()/2)
			})
		}
	}
}

func TestMulticall_EarlyPartWithLastPermitFailsNoTry(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		onePermit := WithPermits(1, 2)
		mustAcquire(t, c, key1, WithPermits(2, 2))
		mustAcquire(t, c, key2, onePermit)
		resume := b.holdProposals(1)
		spawnAcquire(t.Context(), c, bothKeys, onePermit)
		job := spawn(func() error {
			_, err := c.TryAcquire(t.Context(), key2, onePermit)
			return err
		})
		resume()
		require.NoError(t, <-job)
	})
}

func TestMulticall_RepeatedWaitTakesNoEarlyPart(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		mustAcquire(t, c, key1)
		_, err := c.AcquireAll(t.Context(), bothKeys, WithWaitTimeout(time.Millisecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		resume := b.holdProposals(1)
		defer resume()
		spawnAcquire(t.Context(), c, bothKeys)
		require.Empty(t, b.holdersOfKey2())
	})
}

func TestMulticall_ShortHoldNeedsNoConfirmation(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		before := c.Status().Batches
		set, err := c.AcquireAll(t.Context(), bothKeys)
		require.NoError(t, err)
		synctest.Wait()
		require.NoError(t, set.Release(t.Context()))
		time.Sleep(time.Second)
		require.EqualValues(t, 2*len(bothKeys), c.Status().Batches-before)
	})
}

// The group also lists the reader of the other key, which is not the reason for the rejection.
func TestMulticall_TryWaitsForTentativeHolderBesideReader(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		const sharedKey = "{" + key2 + "}shared"
		mustAcquire(t, c, sharedKey, WithShared())
		mustAcquire(t, c, key1)
		resume := b.holdProposals(1)
		spawn(func() error {
			_, err := c.TryAcquireAll(t.Context(), bothKeys)
			return err
		})
		result := spawn(func() error {
			_, err := c.TryAcquireAll(t.Context(), []string{key2, sharedKey}, WithSharedKeys(sharedKey))
			return err
		})
		resume()
		require.NoError(t, <-result)
	})
}

func TestMulticall_TryGivesUpOnCrashedTentativeHolder(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		owner := statemachine.Owner{1}
		claims := []statemachine.Claim{{Key: key2, Mode: statemachine.Exclusive}}
		opened := b.cluster.Apply(2, statemachine.Batch{Commands: []statemachine.Command{
			statemachine.OpenSession{Owner: owner, Process: statemachine.Process{Node: 2}, MaxSessions: 2},
		}})
		b.cluster.Apply(2, statemachine.Batch{Session: statemachine.SessionID(opened), Owner: owner, Number: 1, Commands: []statemachine.Command{
			statemachine.Acquire{Seq: 1, Claims: claims, TTL: time.Hour, Options: statemachine.Options{Tentative: true}},
		}})
		requireGivesUpAfter := func(want time.Duration) {
			start := time.Now()
			_, err := c.TryAcquire(t.Context(), key2)
			require.ErrorIs(t, err, ErrLocked)
			require.Equal(t, want, time.Since(start))
		}
		requireGivesUpAfter(c.electionTimeout())
		starveMembers(c)
		requireGivesUpAfter(starvedElection)
	})
}

func TestMulticall_TryStopsAtGroupOfLastFailure(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		// try reports whether the call had key2 before group 1 answered.
		try := func(first string, want error) (early bool) {
			resume := b.holdProposals(1)
			result := spawn(func() error {
				set, err := c.TryAcquireAll(t.Context(), []string{first, key2})
				if err != nil {
					return err
				}
				return set.Release(t.Context())
			})
			early = len(b.holdersOfKey2()) > 0
			resume()
			require.ErrorIs(t, <-result, want)
			return early
		}
		blocker := mustAcquire(t, c, key1)
		const otherKey = "{" + key1 + "}other"
		mustAcquire(t, c, otherKey)
		require.True(t, try(key1, ErrLocked))
		require.False(t, try(key1, ErrLocked))
		require.False(t, try(otherKey, ErrLocked))
		require.NoError(t, blocker.Release(t.Context()))
		require.False(t, try(key1, nil))
		require.True(t, try(key1, nil))
	})
}

// The timer of a try restarts for each group, which may have been asked only after the one before.
func TestMulticall_TryHasTimeoutForEachGroup(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		resume1 := b.holdProposals(1)
		resume2 := b.holdProposals(2)
		result := spawn(func() error {
			_, err := c.TryAcquireAll(t.Context(), bothKeys)
			return err
		})
		time.Sleep(c.responseTimeout() * 3 / 4)
		resume1()
		time.Sleep(c.responseTimeout() * 3 / 4)
		resume2()
		require.NoError(t, <-result)
	})
}

func TestMulticall_LaterPartDoesNotQueue(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		holder := mustAcquire(t, c, key2)
		resume := b.holdProposals(1)
		spawnAcquire(t.Context(), c, bothKeys)
		require.False(t, wait.IsClosed(holder.Contended()))
		resume()
		require.True(t, wait.IsClosed(holder.Contended()))
	})
}
