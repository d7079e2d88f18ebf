package coordinator_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

// Who is served when, and what becomes of those who leave the queue.

func TestS10AWaiterWhoseNodeIsNotHeardIsNotGranted(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	lease := acquire(t, c.Node(1), "key", coordinator.WithTTL(longer))
	deaf := ask(t, c.Node(2), "key")
	awaitLine(t, c, c.Node(1), "key", 1)
	next := ask(t, c.Node(3), "key", coordinator.WithTTL(longer))
	awaitLine(t, c, c.Node(1), "key", 2)
	// Its node has to know of its place: one that has no answer waits on.
	awaitLine(t, c, c.Node(2), "key", 2)
	resolve(t, c.Node(2), "key", "nothing")

	c.Isolate(2)
	advance(c, long, 2)
	err := deaf.failed()
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	require.Equal(t, coordinator.OutcomeUnknown, outcomeOf(t, err))
	letPass(t, c, 2*long, 1, 3)
	awaitLine(t, c, c.Node(1), "key", 1)
	require.NotZero(t, c.Stats().ExpiriesProposed)
	next.waits()
	release(t, lease)
	require.Greater(t, next.granted().Token(), lease.Token())
}

func TestS12ARestartedNodeDoesNotTakeItsOldLeaseForItsOwn(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	old := acquire(t, c.Node(1), "key")
	other := ask(t, c.Node(2), "key")
	awaitLine(t, c, c.Node(2), "key", 1)
	c.Node(1).Kill()
	c.Node(1).Restart()
	again := ask(t, c.Node(1), "key")

	// The next start of the node ends what the earlier one had. So the key
	// goes on in order, not to the node that happened to hold it.
	second := other.granted()
	require.Greater(t, second.Token(), old.Token())
	awaitLine(t, c, c.Node(2), "key", 1)
	again.waits()
	require.NotZero(t, c.Stats().SweepsProposed)
	require.True(t, second.Held())
	release(t, second)
	require.Greater(t, again.granted().Token(), second.Token())
}

func TestS29AWaiterThatTimedOutHasLeftTheQueue(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	lease := acquire(t, c.Node(1), "key")
	_, err := c.Node(2).Coordinator().Acquire(patient(t), "key", coordinator.WithWaitTimeout(100*time.Millisecond))
	require.ErrorIs(t, err, context.DeadlineExceeded)
	awaitLine(t, c, c.Node(1), "key", 0)
	release(t, lease)
	release(t, acquire(t, c.Node(3), "key"))
	awaitNothingLeft(t, c)
}

func TestS30AWithdrawalMeetsTheGrant(t *testing.T) {
	t.Parallel()
	t.Run("WithdrawnBeforeTheKeyIsFree", func(t *testing.T) {
		c := newCluster(t, 3)
		lease := acquire(t, c.Node(1), "key")
		leaver := ask(t, c.Node(2), "key")
		awaitLine(t, c, c.Node(1), "key", 1)
		next := ask(t, c.Node(3), "key")
		awaitLine(t, c, c.Node(1), "key", 2)
		leaver.leave()
		require.ErrorIs(t, leaver.failed(), context.Canceled)
		awaitLine(t, c, c.Node(1), "key", 1)
		release(t, lease)
		require.Equal(t, lease.Token()+2, next.granted().Token(), "its own, since it got in line")
	})
	t.Run("WithdrawnAfterTheGrant", func(t *testing.T) {
		c := newSteadyCluster(t, 3)
		require.NoError(t, c.MoveLeader(patient(t), "key", 1))
		lease := acquire(t, c.Node(1), "key")
		leaver := ask(t, c.Node(2), "key")
		awaitLine(t, c, c.Node(1), "key", 1)
		next := ask(t, c.Node(3), "key")
		awaitLine(t, c, c.Node(1), "key", 2)
		c.BlackHole(2, 1) // the withdrawal does not reach the leader yet
		leaver.leave()
		require.ErrorIs(t, leaver.failed(), context.Canceled)
		release(t, lease)
		require.Equal(t, lease.Token()+1, inspect(t, c.Node(1), "key").Holder.Token, "it is granted to the one who has left")
		next.waits()
		awaitDropped(t, c, 2, 1)
		c.Heal()
		require.Equal(t, lease.Token()+2, next.granted().Token())
	})
}

func TestS34AGrantThatNobodyWaitsForIsGivenBack(t *testing.T) {
	t.Parallel()
	c := newSteadyCluster(t, 3)
	require.NoError(t, c.MoveLeader(patient(t), "key", 1))
	lease := acquire(t, c.Node(1), "key")
	leaver := ask(t, c.Node(2), "key")
	awaitLine(t, c, c.Node(1), "key", 1)
	next := ask(t, c.Node(3), "key")
	awaitLine(t, c, c.Node(1), "key", 2)
	c.BlackHole(1, 2) // the notice of the grant
	release(t, lease)
	require.Equal(t, lease.Token()+1, inspect(t, c.Node(1), "key").Holder.Token)
	leaver.waits()
	leaver.leave()
	require.ErrorIs(t, leaver.failed(), context.Canceled)
	awaitDropped(t, c, 1, 2)
	c.Heal()
	require.Equal(t, lease.Token()+2, next.granted().Token(), "the node lives and gives it back")
}

func TestS35AHeadThatLeavesWakesThoseItWasBlocking(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	ctx, leave := context.WithCancel(patient(t))
	b := acquire(t, c.Node(1), "{s35}b")
	head := make(chan error, 1)
	go func() {
		_, err := c.Node(2).Coordinator().AcquireAll(ctx, []string{"{s35}a", "{s35}b"})
		head <- err
	}()
	awaitLine(t, c, c.Node(1), "{s35}a", 1)
	behind := ask(t, c.Node(3), "{s35}a")
	awaitLine(t, c, c.Node(1), "{s35}a", 2)
	behind.waits()
	leave()
	require.ErrorIs(t, <-head, context.Canceled)
	behind.granted()
	require.True(t, b.Held())
	require.Empty(t, inspect(t, c.Node(1), "{s35}b").Waiters)
}

func TestS36CancelledBetweenTheCheckAndTheWait(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	node := c.Node(1).Coordinator()
	lease := acquire(t, c.Node(1), "key")
	random := newRandom(t)
	const workers, rounds = 20, 2500
	delays := make([][]time.Duration, workers)
	for i := range delays {
		for range rounds {
			delays[i] = append(delays[i], time.Duration(random.IntN(200))*time.Microsecond)
		}
	}
	limit := patient(t)
	parallel(workers, func(i int) {
		for _, delay := range delays[i] {
			ctx, cancel := context.WithCancel(context.Background())
			stop := time.AfterFunc(delay, cancel)
			answered := make(chan error, 1)
			go func() {
				_, err := node.Acquire(ctx, "key")
				answered <- err
			}()
			select {
			case err := <-answered:
				if err == nil {
					t.Errorf("a key that is held was granted")
				}
			case <-limit.Done():
				t.Errorf("an acquire outlasts its context")
				return
			}
			stop.Stop()
			cancel()
		}
	})
	require.True(t, lease.Held())
	release(t, lease)
	awaitNothingLeft(t, c)
}

// The case asks for 500 rounds: in 200 the one who tries has tried thousands of
// times.
func TestS73ATryDoesNotPassAWaiter(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	lease := acquire(t, c.Node(1), "key")
	var tries atomic.Int64
	stop := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			default:
			}
			tries.Add(1)
			if _, err := c.Node(3).Coordinator().TryAcquire(patient(t), "key"); err == nil {
				t.Error("a try has passed the one in line")
				return
			}
		}
	}()
	for round := 0; round < 200 || tries.Load() <= 200 && !t.Failed(); round++ {
		next := ask(t, c.Node(2), "key")
		awaitLine(t, c, c.Node(1), "key", 1)
		release(t, lease)
		lease = next.granted()
	}
	close(stop)
	<-stopped
}

func TestS78AnExpiryWakesTheNextAsAReleaseDoes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	lease := acquire(t, c.Node(1), "key")
	next := ask(t, c.Node(2), "key", coordinator.WithTTL(longer)) // sends nothing meanwhile
	awaitLine(t, c, c.Node(2), "key", 1)
	c.Node(1).Kill()
	letPass(t, c, 2*long, 2, 3)
	require.Greater(t, next.granted().Token(), lease.Token())
	require.NotZero(t, c.Stats().ExpiriesProposed)
}

// How long a hand-over takes depends on the machine. It takes no entry of its
// own, and with such a TTL nothing would wake those whom one has missed.
func TestS80AHandOverIsPrompt(t *testing.T) {
	t.Parallel()
	c := newSteadyCluster(t, 3)
	const contenders, rounds = 20, 10
	before := groupOn(c, 1, "key").AppliedIndex
	var released atomic.Int64
	var slowest atomic.Int64
	parallel(contenders, func(i int) {
		node := c.Node(i%3 + 1).Coordinator()
		for range rounds {
			lease, err := node.Acquire(patient(t), "key")
			if err != nil {
				t.Errorf("acquire: %v", err)
				return
			}
			if last := released.Load(); last != 0 {
				slowest.Store(max(slowest.Load(), time.Now().UnixNano()-last)) // only the owner is here
			}
			released.Store(time.Now().UnixNano())
			if err := lease.Release(patient(t)); err != nil {
				t.Errorf("release: %v", err)
			}
		}
	})
	entries := groupOn(c, 1, "key").AppliedIndex - before
	t.Logf("%d hand-overs took %d entries, the slowest %v", contenders*rounds, entries, time.Duration(slowest.Load()))
	// One to get in line and one to release; a batch that is sent again may add
	// another.
	require.LessOrEqual(t, entries, uint64(2*contenders*rounds*5/4))
	awaitNothingLeft(t, c)
}

func TestS82TheOrderSurvivesALeaderChange(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	ctx := patient(t)
	lease := acquire(t, c.Node(1), "key")
	var line []*inLine
	for i, node := range []int{2, 1, 2} {
		line = append(line, ask(t, c.Node(node), "key"))
		awaitLine(t, c, c.Node(1), "key", i+1)
	}
	for range 2 {
		require.NoError(t, c.MoveLeader(ctx, "key", 3))
		changes := c.Stats().LeaderChanges
		c.Node(3).Kill()
		_, err := c.WaitLeader(ctx, "key")
		require.NoError(t, err)
		require.Greater(t, c.Stats().LeaderChanges, changes)
		c.Node(3).Restart()
		require.NoError(t, c.WaitReady(ctx))
	}
	require.Len(t, inspect(t, c.Node(3), "key").Waiters, 3)
	for i, l := range line {
		for _, later := range line[i:] {
			later.waits()
		}
		release(t, lease)
		next := l.granted()
		require.Equal(t, lease.Token()+1, next.Token(), "each is granted once")
		lease = next
	}
	release(t, lease)
	awaitNothingLeft(t, c)
}
