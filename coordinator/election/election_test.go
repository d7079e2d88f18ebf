package election_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) { harness.Main(m) }

const key = "leader"

var errDatabase = errors.New("database is down")

type fixture struct {
	*testing.T
	cluster *locktest.Cluster
	ctx     context.Context
	admin   *coordinator.Coordinator // of node 1
}

func newFixture(t *testing.T, members int, opts ...locktest.Option) *fixture {
	cluster := locktest.New(t, members, append(opts, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups = 1 }))...)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return &fixture{t, cluster, ctx, cluster.Node(1).Coordinator()}
}

func newElection(c *coordinator.Coordinator, opts ...coordinator.AcquireOption) *election.Election {
	return election.New(c, key, opts...)
}

func (f *fixture) awaitWaiters(n int) (info coordinator.KeyInfo) {
	f.Helper()
	testutil.Poll(f, "the waiters", func() bool {
		var err error
		info, err = f.admin.Inspect(f.ctx, key)
		return err == nil && len(info.Waiters) == n
	})
	return info
}

func (f *fixture) leader() (election.Leader, error) { return newElection(f.admin).Leader(f.ctx) }

func (f *fixture) revoke(term token.Token) {
	f.Helper()
	require.NoError(f, f.admin.Revoke(f.ctx, key, term, "test"))
}

func receive[T any](f *fixture, ch <-chan T) (v T) {
	f.Helper()
	select {
	case v = <-ch:
	case <-f.ctx.Done():
	}
	require.NoError(f, f.ctx.Err())
	return v
}

// candidate is a call of Run whose function returns only when it receives a result.
type candidate struct {
	terms        chan term
	result, done chan error
	cancel       context.CancelFunc
}

type term struct {
	ctx context.Context
	*coordinator.Lease
}

func (f *fixture) run(e *election.Election, value string) candidate {
	ctx, cancel := context.WithCancel(f.ctx)
	c := candidate{make(chan term, 1), make(chan error, 1), make(chan error, 1), cancel}
	go func() {
		c.done <- e.Run(ctx, value, func(ctx context.Context, lease *coordinator.Lease) error {
			c.terms <- term{ctx, lease}
			select {
			case err := <-c.result:
				return err
			case <-f.ctx.Done():
				return nil
			}
		})
	}()
	return c
}

func TestCampaign_Lifecycle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		e := newElection(f.cluster.AddClient().Coordinator(), coordinator.WithMetadata("overridden"))
		next, stop := iter.Pull2(e.Observe(f.ctx))
		defer stop()
		requireLeader := func(term token.Token, value string) {
			t.Helper()
			observed, err, _ := next()
			require.NoError(t, err)
			require.Equal(t, term, observed.Term)
			require.Equal(t, value, observed.Value)
			leader, err := f.leader()
			require.Equal(t, observed, leader)
			require.Equal(t, term == 0, errors.Is(err, election.ErrNoLeader))
		}
		requireLeader(0, "")
		require.NoError(t, e.Resign(f.ctx))

		first, err := e.Campaign(f.ctx, "a")
		require.NoError(t, err)
		requireLeader(first.Token(), "a")
		_, err = e.Campaign(f.ctx, "again")
		require.ErrorIs(t, err, coordinator.ErrInvalid)

		f.revoke(first.Token())
		receive(f, first.Done())
		_, err = f.leader()
		require.ErrorIs(t, err, election.ErrNoLeader)
		requireLeader(0, "")
		second, err := e.Campaign(f.ctx, "b") // must not wait for the revoked lease
		require.NoError(t, err)
		require.Greater(t, second.Token(), first.Token())
		requireLeader(second.Token(), "b")

		require.NoError(t, e.Resign(f.ctx))
		requireLeader(0, "")
		f.cluster.Node(2).Close()
		_, err, _ = next()
		require.ErrorIs(t, err, coordinator.ErrClosed)
	})
}

func TestElection_RejectsSeveralHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		for _, opt := range []coordinator.AcquireOption{
			coordinator.WithShared(), coordinator.WithSharedKeys(key), coordinator.WithPermits(1, 2), coordinator.WithRequestID("id"),
		} {
			e := newElection(f.admin, opt)
			_, err := e.Campaign(f.ctx, "")
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			require.ErrorIs(t, receive(f, f.run(e, "").done), coordinator.ErrInvalid)
		}
	})
}

func TestRun_Returns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		e := newElection(f.admin, coordinator.WithLockDelay(45*time.Second))
		require.ErrorIs(t, e.Run(f.ctx, "", nil), coordinator.ErrInvalid)
		other := fmt.Errorf("another key: %w", coordinator.ErrLeaseLost)
		joined := errors.Join(context.Canceled, other)
		for _, test := range []struct {
			cancel       bool
			result, want error
		}{{false, nil, nil}, {true, nil, context.Canceled}, {true, other, other}, {true, joined, joined}} {
			c := f.run(e, "")
			term := receive(f, c.terms)
			if test.cancel {
				c.cancel()
				receive(f, term.ctx.Done())
			}
			require.ErrorIs(t, e.Resign(f.ctx), coordinator.ErrInvalid)
			require.ErrorIs(t, receive(f, f.run(e, "").done), coordinator.ErrInvalid)
			require.True(t, term.Held())
			c.result <- test.result
			require.Equal(t, test.want, receive(f, c.done))
			require.ErrorIs(t, term.Err(), coordinator.ErrReleased)
		}
		require.Panics(t, func() { _ = e.Run(f.ctx, "", func(context.Context, *coordinator.Lease) error { panic("test") }) })
		require.Len(t, f.awaitWaiters(0).Delayed, 1)
	})
}

func TestRun_Shutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		leader := f.run(newElection(f.admin), "")
		term := receive(f, leader.terms)
		follower := f.run(newElection(f.admin), "")
		f.awaitWaiters(1)
		stopped := make(chan error, 1)
		go func() { stopped <- f.admin.Shutdown(f.ctx) }()
		require.ErrorIs(t, receive(f, follower.done), coordinator.ErrClosed)
		receive(f, term.ctx.Done())
		require.True(t, term.Held())
		leader.result <- term.ctx.Err()
		require.ErrorIs(t, receive(f, leader.done), coordinator.ErrClosed)
		require.NoError(t, receive(f, stopped))
	})
}

// client-go's loop ignored cancellation in some phases; see kubernetes/kubernetes#118790.
func TestRun_CanceledWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		client := f.cluster.AddClient().Coordinator()
		leading := f.run(newElection(client), "")
		term := receive(f, leading.terms)
		releasing := f.run(election.New(client, "other"), "")
		released := receive(f, releasing.terms)
		queued := f.run(newElection(client), "")
		f.awaitWaiters(1)
		f.cluster.Node(1).Kill()

		for _, c := range []candidate{queued, f.run(newElection(client), "never queued")} {
			c.cancel()
			require.Equal(t, context.Canceled, receive(f, c.done))
			require.Empty(t, c.terms)
		}

		leading.cancel()
		receive(f, term.ctx.Done())
		leading.result <- nil
		require.Equal(t, context.Canceled, receive(f, leading.done))

		releasing.result <- nil
		receive(f, released.Done())
		releasing.cancel()
		require.Equal(t, context.Canceled, receive(f, releasing.done))
	})
}

func TestRun_CampaignsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Limits.MaxRequests = 1 }))
		blocker, err := f.admin.Acquire(f.ctx, "other")
		require.NoError(t, err)
		a := f.run(newElection(f.admin), "a")
		synctest.Wait() // the first campaign has failed with ErrLimitExceeded
		require.NoError(t, blocker.Release(f.ctx))
		first := receive(f, a.terms)

		client := f.cluster.AddClient()
		b := f.run(newElection(client.Coordinator()), "b")
		waiter := f.awaitWaiters(1).Waiters[0].Token
		f.revoke(waiter)
		testutil.Poll(f, "the waiters", func() bool { return f.awaitWaiters(1).Waiters[0].Token > waiter })

		f.revoke(first.Token())
		receive(f, first.ctx.Done())
		require.ErrorIs(t, context.Cause(first.ctx), coordinator.ErrRevoked)
		require.Equal(t, first.Token(), f.awaitWaiters(1).Holder.Token, "the successor must wait for the function")
		a.result <- errors.New("ignored")
		second := receive(f, b.terms)

		f.cluster.Isolate(client.ID())
		time.Sleep(coordinator.DefaultTTL)
		f.cluster.Heal()
		require.Error(t, second.ctx.Err())
		require.Greater(t, receive(f, a.terms).Token(), second.Token())
		b.result <- nil
		require.Equal(t, "b", f.awaitWaiters(1).Waiters[0].Metadata)
	})
}

// A candidate gets its token when it joins the queue, so those of the standbys are stale too.
func TestRun_ReplacesStaleTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		var candidates []candidate
		for i := range 3 {
			candidates = append(candidates, f.run(newElection(f.admin), ""))
			synctest.Wait()
			f.awaitWaiters(i)
		}
		var guard token.Guard
		fence := f.awaitWaiters(2).Waiters[1].Token + 1
		require.NoError(t, guard.Accept(token.Write{Resource: key, Token: fence}))

		for _, c := range candidates {
			err := guard.Accept(receive(f, c.terms).Lease)
			require.ErrorIs(t, err, token.ErrStale)
			c.result <- fmt.Errorf("write: %w", err)
			time.Sleep(100 * time.Millisecond)
			require.Empty(t, c.done)
		}
		require.NoError(t, guard.Accept(receive(f, candidates[0].terms).Lease))
	})
}

func TestRun_BacksOffWhileTermsFail(t *testing.T) {
	otherKey := fmt.Errorf("another key: %w", coordinator.ErrLeaseLost)
	for _, failure := range []error{errDatabase, token.ErrStale, context.Canceled, coordinator.ErrInvalid, otherKey} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, 1)
			c := f.run(newElection(f.admin), "")
			last := receive(f, c.terms)
			timeToNextTerm := func() time.Duration {
				start := time.Now()
				c.result <- failure
				next := receive(f, c.terms)
				require.ErrorIs(t, last.Err(), coordinator.ErrReleased)
				last = next
				return time.Since(start)
			}
			require.Less(t, timeToNextTerm(), 100*time.Millisecond)
			for range 10 {
				require.Less(t, timeToNextTerm(), 6*time.Second)
			}
			require.Greater(t, timeToNextTerm(), 2*time.Second)

			time.Sleep(10 * time.Second)
			require.Less(t, timeToNextTerm(), 100*time.Millisecond, "a long term resets the backoff")

			c.cancel()
			c.result <- token.ErrStale
			require.Equal(t, context.Canceled, receive(f, c.done))
		})
	}
}

func TestRun_ReturnsErrorOnceProcessIsStopping(t *testing.T) {
	for _, failure := range []error{errDatabase, token.ErrStale} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, 1)
			c := f.run(newElection(f.admin), "") // its context does not end with the signal
			signaled, signal := context.WithCancel(f.ctx)
			stopped := make(chan error, 1)
			go func() {
				stopped <- f.admin.Run(signaled, func(context.Context, *coordinator.Coordinator) error { return <-c.done })
			}()
			term := receive(f, c.terms)
			signal()
			synctest.Wait()
			require.NoError(t, term.ctx.Err())
			c.result <- failure
			require.ErrorIs(t, receive(f, stopped), failure)
			isCounted := bridge.AdminOf(f.admin).Elections().StaleTerms.Load() == 1
			require.Equal(t, errors.Is(failure, token.ErrStale), isCounted)
		})
	}
}

func TestRun_Failover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		require.NoError(t, f.cluster.MoveLeader(f.ctx, key, 3))
		crashing, observer := f.cluster.AddClient(), f.cluster.AddClient()
		first := receive(f, f.run(newElection(crashing.Coordinator()), "client").terms)
		member := f.run(newElection(f.admin), "member")
		f.awaitWaiters(1)
		next, stop := iter.Pull2(newElection(observer.Coordinator()).Observe(f.ctx))
		defer stop()
		before, err, _ := next()
		require.NoError(t, err)

		f.cluster.Node(3).Kill()
		time.Sleep(2 * coordinator.DefaultTTL)
		after, err := f.leader()
		require.NoError(t, err)
		require.Equal(t, before, after, "a Raft failover must not end the term")
		require.True(t, first.Held())

		crashing.Kill()
		after, err, _ = next()
		require.NoError(t, err)
		require.Equal(t, election.Leader{Term: receive(f, member.terms).Token(), Value: "member", Process: coordinator.Process{Node: 1, Instance: "node-1"}}, after)
	})
}

func TestNew_CopiesKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		var reused testutil.ReusedStrings
		e := election.New(f.admin, reused.New(key))
		reused.Overwrite()
		lease, err := e.Campaign(f.ctx, "value")
		require.NoError(t, err)
		require.Equal(t, key, lease.Key())
		require.NoError(t, e.Resign(f.ctx))
	})
}
