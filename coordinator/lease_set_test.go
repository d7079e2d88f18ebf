package coordinator

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// setFixture is a coordinator with one key in each of three groups.
type setFixture struct {
	*Coordinator
	member *fakeMember
	keys   []string // in group order
}

// forEachPart runs test for the first, the middle and the last part of a set, each with a new
// fixture.
func forEachPart(t *testing.T, test func(*testing.T, setFixture, *group)) {
	const groups = 3
	for part := range groups {
		t.Run(strconv.Itoa(part+1), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, b := openFakeCluster(t, ClientConfig{}, groups, time.Second)
				var keys []string
				for i := 0; len(keys) < groups; i++ {
					if key := strconv.Itoa(i); c.view().groupOf(key) == c.view().groups[len(keys)] {
						keys = append(keys, key)
					}
				}
				test(t, setFixture{c, b, keys}, c.view().groups[part])
			})
		})
	}
}

func (f setFixture) mustAcquireAll(t *testing.T, opts ...AcquireOption) *LeaseSet {
	set, err := f.AcquireAll(t.Context(), f.keys, opts...)
	require.NoError(t, err)
	synctest.Wait()
	return set
}

// holders returns the lease or delay that keeps the key in g locked, if there is one.
func (f setFixture) holders(g *group) []statemachine.Holder {
	synctest.Wait()
	return f.member.Holders(g.id, []statemachine.Claim{{Key: f.keys[g.id-1]}})
}

// After a pause, any method may be the first to read the clock, before the session does (G3).
func TestLeaseSet_EachMethodChecksEachDeadline(t *testing.T) {
	for name, held := range map[string]func(*LeaseSet) bool{
		"Held":      (*LeaseSet).Held,
		"Err":       func(s *LeaseSet) bool { return s.Err() == nil },
		"State":     func(s *LeaseSet) bool { return s.State() != StateLost },
		"Remaining": func(s *LeaseSet) bool { return s.Remaining() != 0 },
		"Context":   func(s *LeaseSet) bool { return s.Context().Err() == nil },
	} {
		t.Run(name, func(t *testing.T) {
			for _, opts := range [][]AcquireOption{nil, {WithMaxHold(time.Hour)}} {
				forEachPart(t, func(t *testing.T, f setFixture, g *group) {
					set := f.mustAcquireAll(t, opts...)
					// Make the renewal older, because a sleep would wake the session.
					g.lastRenewal.Add(-int64(set.Remaining() - time.Nanosecond))
					require.Equal(t, time.Nanosecond, set.Remaining())
					require.True(t, held(set))
					g.lastRenewal.Add(-int64(time.Nanosecond))
					require.False(t, held(set))
					require.Empty(t, f.holders(g), "the session must stop renewing the part")
				})
			}
		})
	}
}

func TestLeaseSet_CloseKeepsEachPart(t *testing.T) {
	forEachPart(t, func(t *testing.T, f setFixture, g *group) {
		f.mustAcquireAll(t)
		require.NoError(t, f.Close())
		require.NotEmpty(t, f.holders(g))
	})
}

func TestLeaseSet_LossDelaysEachPart(t *testing.T) {
	forEachPart(t, func(t *testing.T, f setFixture, lost *group) {
		set := f.mustAcquireAll(t, WithLockDelay(time.Minute))
		resume := f.member.holdProposals(lost.id)
		<-set.Done()
		resume()
		require.ErrorIs(t, set.Release(t.Context()), ErrLeaseLost)
		for _, g := range f.view().groups {
			require.NotEmpty(t, f.holders(g), "group %d", g.id)
		}
	})
}

func TestLeaseSet_InterruptionDelaysEachPart(t *testing.T) {
	forEachPart(t, func(t *testing.T, f setFixture, g *group) {
		set := f.mustAcquireAll(t, WithLockDelay(time.Minute))
		set.MarkInterrupted()
		require.NoError(t, set.Release(t.Context()))
		require.NotEmpty(t, f.holders(g))
	})
}

func TestLeaseSet_EachPartPutsSetAtRisk(t *testing.T) {
	forEachPart(t, func(t *testing.T, f setFixture, g *group) {
		set := f.mustAcquireAll(t)
		defer f.member.holdProposals(g.id)()
		<-set.AtRisk()
		require.Equal(t, StateAtRisk, set.State())
	})
}

// A call has its first key, and waits for its second. Renewals in the first group begin to fail,
// and the call then gets the second key. The session reports an outage only once, so the set must
// keep that report. Otherwise its holder would get no warning before the loss.
func TestLeaseSet_OutageDuringWaitPutsSetAtRisk(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		blocker := mustAcquire(t, c, key2)
		var set *LeaseSet
		acquired := spawn(func() (err error) {
			set, err = c.AcquireAll(t.Context(), bothKeys)
			return err
		})
		defer b.holdProposals(1)()
		time.Sleep(DefaultTTL / 2)
		require.NoError(t, blocker.Release(t.Context()))
		require.NoError(t, <-acquired)
		require.Equal(t, StateAtRisk, set.State())
		require.True(t, wait.IsClosed(set.AtRisk()))
	})
}

func TestLeaseSet_KeysReturnsCopy(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		set, err := c.AcquireAll(t.Context(), bothKeys)
		require.NoError(t, err)
		clear(set.Keys())
		require.Equal(t, []string{key1, key2}, set.Keys())
	})
}

// Only one group responds. The call may keep its key only if no lower group is silent (G8).
func TestLeaseSet_WithdrawsEachEarlyPart(t *testing.T) {
	forEachPart(t, func(t *testing.T, f setFixture, responding *group) {
		for _, g := range f.view().groups {
			if g != responding {
				f.member.setFault(g.id, dropProposal)
			}
		}
		spawnAcquire(t.Context(), f.Coordinator, f.keys)
		require.NotEmpty(t, f.holders(responding))
		time.Sleep(deadlock.EarlyLimit(f.electionTimeout()))
		require.Equal(t, responding.id == 1, len(f.holders(responding)) > 0)
	})
}

// The other groups may still have their keys locked when the call returns (G10).
func TestLeaseSet_RejectedPartLeavesOutcomeUnknown(t *testing.T) {
	forEachPart(t, func(t *testing.T, f setFixture, g *group) {
		mustAcquire(t, f.Coordinator, f.keys[g.id-1])
		_, err := f.TryAcquireAll(t.Context(), f.keys)
		var failure *Error
		require.ErrorAs(t, err, &failure)
		require.Equal(t, OutcomeUnknown, failure.Outcome)
	})
}
