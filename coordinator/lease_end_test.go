package coordinator

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// leaseMethods are the methods that Lease and LeaseSet share.
type leaseMethods interface {
	token.Lease
	Context() context.Context
	Bind(context.Context) (context.Context, context.CancelFunc)
	Done() <-chan struct{}
	AtRisk() <-chan struct{}
	Contended() <-chan struct{}
	Err() error
	Held() bool
	State() State
	Remaining() time.Duration
	EnsureRemaining(context.Context, time.Duration) error
	Release(context.Context) error
	ReleaseAsync() error
}

// endFixture is a call of Do or DoAll whose function is running.
type endFixture struct {
	*Coordinator
	member *fakeMember
	lease  leaseMethods
	ctx    context.Context // the argument of the function
	part   *groupLease     // of key2; a set also has key1, whose group has no faults
	exit   chan func()     // the function calls what it receives, and then returns
}

// startDo calls Do, or DoAll if isSet, and returns once the function is running.
func startDo(t *testing.T, c *Coordinator, b *fakeMember, isSet bool, opts []AcquireOption) endFixture {
	f := endFixture{Coordinator: c, member: b, exit: make(chan func())}
	work := func(ctx context.Context, lease leaseMethods, s *leaseState) error {
		f.ctx = ctx
		f.lease = lease
		f.part = s.parts[len(s.parts)-1]
		select {
		case exit := <-f.exit:
			exit()
		case <-t.Context().Done():
		}
		return nil
	}
	result := spawn(func() error {
		if isSet {
			return c.DoAll(t.Context(), bothKeys, func(ctx context.Context, set *LeaseSet) error { return work(ctx, set, set.l.s) }, opts...)
		}
		return c.Do(t.Context(), key2, func(ctx context.Context, lease *Lease) error { return work(ctx, lease, lease.s) }, opts...)
	})
	require.Empty(t, result, "Do has returned")
	require.True(t, f.lease.Held())
	return f
}

// commit applies a command to the group of key2, as its leader would.
func (f endFixture) commit(command statemachine.Command) {
	f.member.cluster.Apply(f.part.group.id, statemachine.Batch{Commands: []statemachine.Command{command}})
}

// expire makes the group of key2 expire the lease.
func (f endFixture) expire() {
	g := f.part.group
	state := f.member.cluster.Machine(g.id).SessionState(g.route.Owner())
	f.commit(statemachine.Expire{Session: state.Session, LastBatch: state.LastBatch, TTL: DefaultTTL})
}

// leaseEnd is a way in which a lease or a set ends.
type leaseEnd struct {
	name      string
	opts      []AcquireOption
	onlyLease bool // a set cannot end this way
	end       func(*testing.T, endFixture)

	state State
	cause string // a part of the text of Err
}

var leaseEnds = []leaseEnd{
	{
		name:  "Release",
		end:   func(t *testing.T, f endFixture) { require.NoError(t, f.lease.Release(t.Context())) },
		state: StateReleased, cause: ErrReleased.Error(),
	},
	{
		name: "unconfirmed ReleaseAsync",
		end: func(t *testing.T, f endFixture) {
			f.member.setFault(f.part.group.id, dropProposal)
			require.NoError(t, f.lease.ReleaseAsync())
			synctest.Wait()
			f.member.setFault(f.part.group.id, nil) // the session repeats the release later
		},
		state: StateReleasing, cause: ErrReleased.Error(),
	},
	{
		name:  "function returns",
		end:   func(_ *testing.T, f endFixture) { f.exit <- func() {} },
		state: StateReleased, cause: ErrReleased.Error(),
	},
	{
		name:  "function calls Goexit",
		end:   func(_ *testing.T, f endFixture) { f.exit <- runtime.Goexit },
		state: StateReleased, cause: ErrReleased.Error(),
	},
	{
		name:      "Detach",
		onlyLease: true,
		end: func(t *testing.T, f endFixture) {
			_, err := f.lease.(*Lease).Detach(t.Context(), time.Minute)
			require.NoError(t, err)
		},
		state: StateReleased, cause: ErrReleased.Error(),
	},
	{
		name: "renewal timeout",
		end: func(_ *testing.T, f endFixture) {
			f.member.setFault(f.part.group.id, dropProposal)
			time.Sleep(DefaultTTL)
		},
		state: StateLost, cause: LossRenewalTimeout.description(),
	},
	{
		name:  "max hold on the holder's clock",
		opts:  []AcquireOption{WithMaxHold(time.Minute)},
		end:   func(*testing.T, endFixture) { time.Sleep(time.Minute) },
		state: StateLost, cause: LossMaxHold.description(),
	},
	{
		name:  "max hold on the leader's clock",
		opts:  []AcquireOption{WithMaxHold(time.Minute)},
		end:   func(_ *testing.T, f endFixture) { f.commit(statemachine.ExpireMaxHold{Lease: f.part.id}) },
		state: StateLost, cause: LossMaxHold.description(),
	},
	{
		name:  "expiry",
		end:   func(_ *testing.T, f endFixture) { f.expire() },
		state: StateLost, cause: LossExpired.description(),
	},
	{
		name: "expiry while disconnected",
		end: func(_ *testing.T, f endFixture) {
			g := f.part.group
			f.member.Subscribe(g.id, g.route.Owner(), g)() // disconnects, so that the session misses the expiry
			f.expire()
			f.member.Subscribe(g.id, g.route.Owner(), g)
		},
		state: StateLost, cause: LossUnknown.description(),
	},
	{
		name: "revocation",
		end: func(_ *testing.T, f endFixture) {
			f.commit(statemachine.Revoke{Key: key2, Token: f.part.token, Revocation: statemachine.Revocation{By: "node 2", Reason: "no progress"}})
		},
		state: StateLost, cause: "no progress",
	},
	{
		name: "cluster change",
		end: func(t *testing.T, f endFixture) {
			f.member.reportsLostEntries.Store(true)
			_, err := f.Inspect(t.Context(), key2)
			require.NoError(t, err)
		},
		state: StateLost, cause: ErrClusterChanged.Error(),
	},
	{
		name:  "fatal error",
		end:   func(_ *testing.T, f endFixture) { f.fail(errInjected) },
		state: StateLost, cause: errInjected.Error(),
	},
	{
		name:  "Close",
		end:   func(t *testing.T, f endFixture) { require.NoError(t, f.Close()) },
		state: StateLost, cause: ErrClosed.Error(),
	},
	{
		name: "Shutdown gives up",
		end: func(t *testing.T, f endFixture) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			require.ErrorIs(t, f.Shutdown(ctx), context.DeadlineExceeded)
		},
		state: StateLost, cause: ErrClosed.Error(),
	},
}

// leaseSignals are the channels and contexts of a lease.
type leaseSignals struct {
	done, atRisk, contended <-chan struct{}
	ctx, bound              context.Context
}

func signalsOf(t *testing.T, lease leaseMethods) leaseSignals {
	bound, unbind := lease.Bind(t.Context())
	t.Cleanup(unbind)
	return leaseSignals{lease.Done(), lease.AtRisk(), lease.Contended(), lease.Context(), bound}
}

// fired reports which of the signals are closed or canceled. It does not call Err on the contexts,
// which would itself look for a loss and cancel them.
func (s leaseSignals) fired() map[string]bool {
	return map[string]bool{
		"Done":      wait.IsClosed(s.done),
		"AtRisk":    wait.IsClosed(s.atRisk),
		"Contended": wait.IsClosed(s.contended),
		"Context":   wait.IsClosed(s.ctx.Done()),
		"Bind":      wait.IsClosed(s.bound.Done()),
	}
}

// Each method of a lease or a set keeps the promise that its doc comment makes about the end,
// however that comes.
func TestLease_EachEndReachesEachSignal(t *testing.T) {
	for _, tt := range leaseEnds {
		for kind, isSet := range map[string]bool{"Lease": false, "LeaseSet": true} {
			if isSet && tt.onlyLease {
				continue
			}
			// A lease creates its channels and its context on first use, even after the end.
			for firstUse, usedBefore := range map[string]bool{"used before": true, "used after": false} {
				t.Run(tt.name+"/"+kind+"/"+firstUse, func(t *testing.T) {
					runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
						testLeaseEnd(t, startDo(t, c, b, isSet, tt.opts), tt, usedBefore)
					})
				})
			}
		}
	}
}

func testLeaseEnd(t *testing.T, f endFixture, tt leaseEnd, usedBefore bool) {
	lease := f.lease
	tokens, err := lease.Writes()
	require.NoError(t, err)
	var signals leaseSignals
	if usedBefore {
		signals = signalsOf(t, lease)
		for name, fired := range signals.fired() {
			require.False(t, fired, "%s before the end", name)
		}
	}

	tt.end(t, f)
	synctest.Wait()
	assert.True(t, wait.IsClosed(f.ctx.Done()), "the context of the function")
	if !usedBefore {
		signals = signalsOf(t, lease)
	}
	assert.Equal(t, map[string]bool{"Done": true, "AtRisk": true, "Context": true, "Bind": true, "Contended": false}, signals.fired())

	endErr := lease.Err()
	require.ErrorContains(t, endErr, tt.cause)
	assert.Equal(t, endErr, context.Cause(signals.ctx), "Context")
	assert.Equal(t, endErr, context.Cause(signals.bound), "Bind")
	assert.False(t, lease.Held())
	assert.Equal(t, tt.state, lease.State())
	assert.Zero(t, lease.Remaining())
	assert.ErrorIs(t, lease.EnsureRemaining(t.Context(), time.Nanosecond), endErr)

	start := time.Now()
	if tt.state == StateLost {
		assert.ErrorIs(t, endErr, ErrLeaseLost)
		assert.ErrorIs(t, lease.Release(t.Context()), ErrLeaseLost)
		assert.Zero(t, time.Since(start), "Release must not wait")
		assert.ErrorIs(t, lease.ReleaseAsync(), ErrLeaseLost)
	} else {
		assert.Equal(t, ErrReleased, endErr)
		assert.NoError(t, lease.Release(t.Context()))
		assert.NoError(t, lease.ReleaseAsync())
	}
	assert.Equal(t, endErr, lease.Err(), "Err after a further release")
	tokensAfter, err := lease.Writes()
	require.NoError(t, err)
	assert.Equal(t, tokens, tokensAfter)
}

func TestLease_EndInterruptsEnsureRemaining(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease := mustAcquire(t, c, key1)
		defer b.holdProposals(1)()
		time.Sleep(time.Second)
		require.NoError(t, lease.EnsureRemaining(t.Context(), lease.Remaining()), "needs no renewal")
		result := spawn(func() error { return lease.EnsureRemaining(t.Context(), lease.Remaining()+time.Nanosecond) })
		require.NoError(t, lease.ReleaseAsync())
		synctest.Wait()
		require.NotEmpty(t, result)
		require.ErrorIs(t, <-result, ErrReleased)
	})
}

func TestLease_UnconfirmedReleaseReturns(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease := mustAcquire(t, c, key1)
		b.setFault(1, dropProposal)
		start := time.Now()
		require.ErrorIs(t, lease.Release(t.Context()), ErrUnavailable)
		require.Equal(t, DefaultTTL, time.Since(start))

		result := spawn(func() error { return lease.Release(t.Context()) })
		require.NoError(t, c.Close())
		synctest.Wait()
		require.NotEmpty(t, result)
		require.ErrorIs(t, <-result, ErrClosed)
	})
}

func TestLease_CloseConfirmsPendingRelease(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease := mustAcquire(t, c, key1)
		b.setFault(1, dropProposal)
		result := spawn(func() error { return lease.Release(t.Context()) })
		closed := spawn(func() error { return c.close(leaveGroups) })
		b.setFault(1, nil)
		require.NoError(t, <-closed)
		require.NoError(t, <-result)
		require.Equal(t, StateReleased, lease.State())
	})
}
