package placement

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	self     statemachine.NodeID = 1
	other    statemachine.NodeID = 2
	election                     = time.Second
)

// fixture drives a Candidate with a manual clock.
type fixture struct {
	*Candidate
	t        *testing.T
	now      clock.Instant
	leader   statemachine.NodeID
	settled  bool
	eligible bool
}

func newFixture(t *testing.T) *fixture {
	return &fixture{Candidate: New(self, election), t: t, now: clock.Instant(time.Hour), leader: other, settled: true, eligible: true}
}

func sessionOf(node statemachine.NodeID) statemachine.SessionID {
	return statemachine.SessionID(10 + node)
}

func served(node statemachine.NodeID) []statemachine.Event {
	return []statemachine.Event{statemachine.Granted{Lease: statemachine.LeaseID{Session: sessionOf(node)}}}
}

// load simulates windows with the given numbers of local and remote requests. It
// stops at the first step other than StepNone and returns it.
func (f *fixture) load(windows, mine, others int) Step {
	f.t.Helper()
	for range windows {
		for n := range mine + others {
			node := self
			if n >= mine {
				node = other
			}
			f.Observe(sessionOf(self), served(node), f.now)
			f.now = f.now.Add(election / time.Duration(mine+others))
			if step := f.step(); step != StepNone {
				return step
			}
		}
	}
	return StepNone
}

func (f *fixture) step() Step {
	f.t.Helper()
	step := f.Step(f.now, f.leader, f.settled, func() bool { return f.eligible })
	if next, ok := f.Next(f.now); ok {
		require.Greater(f.t, next, f.now, "the caller would spin")
	}
	return step
}

// wait advances the clock to Next and returns the step.
func (f *fixture) wait() Step {
	f.t.Helper()
	next, ok := f.Next(f.now)
	require.True(f.t, ok)
	f.now = next
	return f.step()
}

func TestCandidate_PinsWhileMainUser(t *testing.T) {
	f := newFixture(t)
	f.leader = self
	f.load(2, MinRequests, 0)
	f.load(MinBackoff-1, 50, 50)
	require.Less(t, f.now, f.PinnedUntil())
	f.load(2, 50, 50)
	require.Greater(t, f.now, f.PinnedUntil())
}

func TestCandidate_Threshold(t *testing.T) {
	for name, c := range map[string]struct {
		mine, others int
		want         Step
	}{
		"only sender":      {MinRequests, 0, StepPause},
		"at the share":     {75, 25, StepPause},
		"below the share":  {74, 26, StepNone},
		"too few requests": {MinRequests - 2, 0, StepNone},
		"even split":       {50, 50, StepNone},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, c.want, newFixture(t).load(20, c.mine, c.others))
		})
	}
	t.Run("needs consecutive windows", func(t *testing.T) {
		f := newFixture(t)
		for range 10 {
			require.Equal(t, StepNone, f.load(Windows-1, 100, 0))
			require.Equal(t, StepNone, f.load(1, 0, 100))
		}
		require.Equal(t, StepPause, f.load(Windows+1, 100, 0))
	})
	t.Run("ignores old load", func(t *testing.T) {
		f := newFixture(t)
		f.notBefore = f.now.Add(time.Hour) // in backoff
		require.Equal(t, StepNone, f.load(20, 100, 0))
		f.now = f.now.Add(2 * time.Hour)
		for range Windows { // isolated requests must not be paused
			f.Observe(sessionOf(self), served(self), f.now)
			require.Equal(t, StepNone, f.step())
			f.now = f.now.Add(election)
		}
	})
	t.Run("ignores bursts", func(t *testing.T) {
		f := newFixture(t)
		for range 10 {
			require.Equal(t, StepNone, f.load(1, 100, 0))
			f.now = f.now.Add(time.Hour)
		}
	})
	t.Run("counts rejected requests", func(t *testing.T) {
		f := newFixture(t)
		step := StepNone
		for step == StepNone {
			require.Less(t, f.now, clock.Instant(2*time.Hour))
			f.Observe(sessionOf(self), []statemachine.Event{statemachine.CommandRejected{Session: sessionOf(self)}}, f.now)
			f.now = f.now.Add(election / MinRequests / 2)
			step = f.step()
		}
		require.Equal(t, StepPause, step)
	})
	t.Run("already leader", func(t *testing.T) {
		f := newFixture(t)
		f.leader = self
		require.Equal(t, StepNone, f.load(20, 100, 0))
	})
	t.Run("ineligible", func(t *testing.T) {
		f := newFixture(t)
		f.eligible = false
		require.Equal(t, StepNone, f.load(20, 100, 0))
	})
	t.Run("no leader", func(t *testing.T) {
		f := newFixture(t)
		f.leader = 0
		require.Equal(t, StepNone, f.load(20, 100, 0))
	})
}

func TestCandidate_WaitsForIdleGroup(t *testing.T) {
	t.Run("idle", func(t *testing.T) {
		f := newFixture(t)
		f.settled = false
		require.Equal(t, StepPause, f.load(20, 100, 0))
		began := f.now
		f.now = f.now.Add(election / 100)
		f.Observe(sessionOf(self), served(self), f.now)
		f.settled = true
		require.Equal(t, StepNone, f.step())
		require.Equal(t, StepTransfer, f.wait())
		require.Equal(t, began.Add(election/100+election/50), f.now)
		f.leader = self
		require.Equal(t, StepResume, f.step())
		require.Equal(t, StepNone, f.load(100, 100, 0))
	})
	t.Run("batch in flight", func(t *testing.T) {
		f := newFixture(t)
		f.settled = false
		require.Equal(t, StepPause, f.load(20, 100, 0))
		began := f.now
		for step := StepNone; step != StepResume; step = f.wait() {
			require.Equal(t, StepNone, step)
		}
		require.Equal(t, began.Add(election/10), f.now)
	})
	t.Run("other nodes active", func(t *testing.T) {
		f := newFixture(t)
		require.Equal(t, StepPause, f.load(20, 100, 0))
		for {
			f.now = f.now.Add(election / 60)
			f.Observe(sessionOf(self), served(other), f.now)
			if step := f.step(); step != StepNone {
				require.Equal(t, StepResume, step)
				return
			}
		}
	})
}

func TestCandidate_FailureDoublesBackoff(t *testing.T) {
	f := newFixture(t)
	for _, backoff := range []time.Duration{30, 60, 120, 240, 480, 960, 1920, 1920} {
		require.Equal(t, StepPause, f.load(3000, 100, 0))
		require.Equal(t, StepTransfer, f.wait())
		require.Equal(t, StepResume, f.wait(), "the transfer timed out")
		began := f.now
		require.Equal(t, StepPause, f.load(3000, 100, 0))
		require.InDelta(t, backoff*election, f.now.Sub(began), float64(election))
		// Undo this attempt for the next iteration.
		f.phase, f.notBefore = counting, 0
	}
}

func TestCandidate_SuccessResetsBackoff(t *testing.T) {
	f := newFixture(t)
	f.backoff = MaxBackoff * election // as after many failures
	require.Equal(t, StepPause, f.load(20, 100, 0))
	require.Equal(t, StepTransfer, f.wait())
	f.leader = self
	require.Equal(t, StepResume, f.step())
	began := f.now
	f.leader = other
	require.Equal(t, StepPause, f.load(100, 100, 0))
	require.InDelta(t, 30*election, f.now.Sub(began), float64(election))
}

// An election that outlasts the attempt must also cause a backoff. Otherwise a
// group with slow elections would hold them continuously.
func TestCandidate_SlowElection(t *testing.T) {
	try := func(t *testing.T, f *fixture) {
		t.Helper()
		require.Equal(t, StepPause, f.load(3000, 100, 0))
		require.Equal(t, StepTransfer, f.wait())
		f.leader = 0
		require.Equal(t, StepNone, f.step())
		require.Equal(t, StepResume, f.wait())
	}
	// backoff returns the time until the next attempt.
	backoff := func(t *testing.T, f *fixture) time.Duration {
		t.Helper()
		began := f.now
		f.leader = other
		require.Equal(t, StepPause, f.load(3000, 100, 0))
		return f.now.Sub(began)
	}
	t.Run("lost", func(t *testing.T) {
		f := newFixture(t)
		try(t, f)
		require.InDelta(t, 30*election, backoff(t, f), float64(election))
		require.Equal(t, StepTransfer, f.wait())
		require.Equal(t, StepResume, f.wait())
		require.InDelta(t, 60*election, backoff(t, f), float64(election))
	})
	t.Run("won", func(t *testing.T) {
		f := newFixture(t)
		f.backoff = MaxBackoff * election // as after many failures
		try(t, f)
		f.leader = self
		require.Equal(t, StepNone, f.load(10, 100, 0))
		require.InDelta(t, 20*election, backoff(t, f), float64(election), "the backoff starts when the node becomes leader")
	})
}

func TestCandidate_BacksOffAfterAbort(t *testing.T) {
	f := newFixture(t)
	require.Equal(t, StepPause, f.load(20, 100, 0))
	f.eligible = false
	require.Equal(t, StepResume, f.step())
	began := f.now
	f.eligible = true
	require.Equal(t, StepPause, f.load(3000, 100, 0))
	require.InDelta(t, 30*election, f.now.Sub(began), float64(election))
}
