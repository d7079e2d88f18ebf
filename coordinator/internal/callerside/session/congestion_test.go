package session

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/batcher"
	"github.com/palisade-go/palisade/statemachine"
)

func TestCongestion_Window(t *testing.T) {
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		fastest, latency time.Duration
		entries          statemachine.Index
		want             float64 // after a full window of 32
	}{
		"prompt":                    {ms, ms, 1000, 64},
		"within the target":         {ms, 600 * ms, 1000, 32.125},
		"round trip includes queue": {ms, 1000 * ms, 1000, 16},
		"very late":                 {ms, 2500 * ms, 1000, 4},
		"slow disk, few sessions":   {ms, 2500 * ms, 2, 32},
		"distant from the start":    {900 * ms, 900 * ms, 1000, 64},
	} {
		var b batcher.Batcher
		c := newCongestion(time.Second)
		c.window = 32
		c.fastest = tt.fastest
		f := &batcher.Inflight{Attempt: 1, Acquires: 32}
		b.RecordRoundTrip(f, at(tt.latency))
		c.applied(&b, f, tt.entries, at(tt.latency))
		require.InDelta(t, tt.want, c.window, 0.01, name)
	}
}

// The first batch after an idle period overestimates the number of sessions. On a slow disk, every later one is late too.
func TestCongestion_RegainsShareWhileLate(t *testing.T) {
	var b batcher.Batcher
	c := newCongestion(time.Second)
	for i := range 10 {
		f := &batcher.Inflight{Acquires: 1, FirstSend: at(time.Duration(i) * time.Second)}
		c.applied(&b, f, statemachine.Index(1000+i), f.FirstSend.Add(time.Second))
	}
	require.InDelta(t, minGroupWindow, c.window, 0.01)
}

// After a late batch, the acquires beyond the window wait in the session.
func TestCongestion_LateBatchLimitsAcquires(t *testing.T) {
	fx := newFixture(t)
	s := fx.session
	prompt := at(time.Millisecond)
	s.Acquire(1, waitFor("prompt", time.Minute), 0)
	fx.deliver(only[Send](fx.flush(0))[0], prompt)
	late := prompt.Add(s.cfg.Attempt / 2)
	s.Acquire(2, waitFor("late", time.Minute), prompt)
	fx.deliver(only[Send](fx.flush(prompt))[0], late)

	// The group has no other busy session, so this one keeps all of minGroupWindow.
	for i := range 2 * minGroupWindow {
		s.Acquire(Ref(3+i), waitFor(fmt.Sprint(i), time.Minute), late)
	}
	s.Flush(late)
	require.Equal(t, minGroupWindow, s.batcher.InflightAcquires())
	require.Equal(t, minGroupWindow, s.batcher.PendingAcquires())
}

// During a pause, only the release is sent. Afterwards, the request that has too little time left is skipped.
func TestCongestion_PausesAndSheds(t *testing.T) {
	const latency = 100 * time.Millisecond
	fx := newFixture(t)
	s := fx.session
	s.Acquire(9, waitFor("held", time.Minute), 0)
	fx.settle(0)
	s.congestion.window = 0.25
	s.congestion.latency = latency
	for i, deadline := range []time.Duration{5 * latency, time.Minute, time.Minute} {
		r := waitFor(fmt.Sprint(i), time.Minute)
		r.Deadline = at(deadline)
		s.Acquire(Ref(i+1), r, 0)
	}
	s.Release(9, 0)
	fx.deliver(only[Send](fx.flush(0))[0], at(latency))
	require.Equal(t, []Effect{Finished{Ref: 9}}, fx.flush(at(latency)))

	next, _ := s.Next(at(latency))
	require.Equal(t, at(4*latency), next)
	fx.deliver(only[Send](fx.flush(next))[0], next)
	granted := only[Granted](s.Effects())
	require.Len(t, granted, 1)
	require.Equal(t, Ref(2), granted[0].Ref)
	s.Cancel(1, next)
	require.Equal(t, []Effect{Finished{Ref: 1}}, s.Effects())
}

func TestSession_OnlyRoutineRenewalsMayWait(t *testing.T) {
	const ttl = 8 * time.Second
	due := at(ttl / 4)
	delay := func(late time.Duration, input func(*Session)) time.Duration {
		fx := newFixture(t)
		fx.session.Acquire(1, waitFor("k", ttl), 0)
		fx.settle(0)
		input(fx.session)
		sends := only[Send](fx.flush(due.Add(late)))
		return sends[len(sends)-1].Delay
	}
	require.Equal(t, ttl/100, delay(0, func(*Session) {}))
	require.Zero(t, delay(ttl/100, func(*Session) {}), "late")
	require.Zero(t, delay(0, func(s *Session) { s.RoundTrip(2, due) }), "round trip")
	require.Zero(t, delay(0, func(s *Session) { s.Acquire(2, waitFor("l", ttl), due) }), "command")
	require.Zero(t, delay(0, func(s *Session) { s.Resend(due) }), "failover")
	require.Zero(t, delay(ttl/5, func(s *Session) { s.Flush(due) }), "retry")
}
