package session

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/batcher"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// only returns the effects of type E.
func only[E Effect](effects []Effect) []E {
	var found []E
	for _, e := range effects {
		if e, ok := e.(E); ok {
			found = append(found, e)
		}
	}
	return found
}

func at(d time.Duration) clock.Instant { return clock.Instant(d) }

// fixture connects a Session directly to a state machine.
type fixture struct {
	t       *testing.T
	session *Session
	machine *statemachine.Machine
	effects []Effect
}

func newFixture(t *testing.T) *fixture {
	fx := &fixture{t: t}
	fx.session, fx.machine = newOpen()
	return fx
}

// flush calls Flush and returns all pending effects.
func (fx *fixture) flush(now clock.Instant) []Effect {
	fx.session.Flush(now)
	return fx.session.Effects()
}

// settle delivers batches until the session has none left to send.
func (fx *fixture) settle(now clock.Instant) {
	for {
		effects := fx.flush(now)
		fx.effects = append(fx.effects, effects...)
		sends := only[Send](effects)
		if len(only[RequestCredit](effects)) > 0 {
			fx.session.Credit(protocol.Credit{Bytes: batcher.MaxBytes}, now)
		} else if len(sends) == 0 {
			return
		}
		for _, send := range sends {
			fx.deliver(send, now)
		}
	}
}

func (fx *fixture) deliver(send Send, now clock.Instant) {
	fx.commit(decode(fx.t, self, send.Data), now)
}

func (fx *fixture) commit(b statemachine.Batch, now clock.Instant) {
	e := apply(fx.machine, b)
	fx.session.Applied(e.index, e.events, now)
}

func waitFor(key string, ttl time.Duration) Request {
	return Request{Claims: claims([]string{key}), Wait: true, TTL: ttl}
}

// G3: once a lease's validity has ended, any input emits Lost before all other
// effects.
func TestSession_ReportsLossFirst(t *testing.T) {
	inputs := map[string]func(*Session, clock.Instant){
		"Flush":         func(s *Session, now clock.Instant) { s.Flush(now) },
		"Acquire":       func(s *Session, now clock.Instant) { s.Acquire(9, waitFor("l", time.Minute), now) },
		"Cancel":        func(s *Session, now clock.Instant) { s.Cancel(8, now) },
		"RoundTrip":     func(s *Session, now clock.Instant) { s.RoundTrip(7, now) },
		"Resend":        func(s *Session, now clock.Instant) { s.Resend(now) },
		"AttemptFailed": func(s *Session, now clock.Instant) { s.AttemptFailed(1, 1, now) },
		"Applied": func(s *Session, now clock.Instant) {
			s.Applied(99, []statemachine.Event{statemachine.Applied{Session: 2, Number: 5}}, now)
		},
		"Installed": func(s *Session, now clock.Instant) {
			s.Installed(statemachine.SessionState{Index: 99, Session: 1, LastBatch: 1}, now)
		},
	}
	for name, input := range inputs {
		t.Run(name, func(t *testing.T) {
			fx := newFixture(t)
			fx.session.Acquire(1, waitFor("k", 4*time.Second), 0)
			fx.settle(0)
			require.Len(t, only[Granted](fx.effects), 1)

			require.Empty(t, only[Lost](fx.flush(at(3600*time.Millisecond-1))))
			input(fx.session, at(3600*time.Millisecond))
			effects := fx.session.Effects()
			require.Equal(t, Lost{1, LostRenewalTimeout}, effects[0])
		})
	}
}

// G9: duplicated and delayed batches neither grant nor release a lease twice.
func TestSession_AtMostOnce(t *testing.T) {
	fx := newFixture(t)
	fx.session.Acquire(1, waitFor("k", time.Minute), 0)
	sends := only[Send](fx.flush(0))
	require.Len(t, sends, 1)
	for range 3 {
		fx.deliver(sends[0], 0)
	}
	fx.effects = append(fx.effects, fx.session.Effects()...)
	require.Len(t, only[Granted](fx.effects), 1)

	fx.session.Release(1, 0)
	release := only[Send](fx.flush(0))
	require.Len(t, release, 1)
	fx.deliver(release[0], 0)
	fx.session.Acquire(2, waitFor("k", time.Minute), 0)
	fx.settle(0)
	// Redeliver the first acquire and its release.
	fx.deliver(sends[0], 0)
	fx.deliver(release[0], 0)
	fx.settle(0)
	require.Len(t, only[Granted](fx.effects), 2)
	require.Len(t, only[Finished](fx.effects), 1)
	require.Equal(t, 1, fx.machine.Stats().Leases)
	require.Equal(t, 1, fx.session.Len())
}

// G10: canceling at any stage emits one Finished and leaves no state in the
// session or the group.
func TestCancel_LeavesNoState(t *testing.T) {
	holder := statemachine.Batch{Session: 2, Owner: statemachine.Owner{2}, Number: 1,
		Commands: []statemachine.Command{statemachine.Acquire{Seq: 1, Claims: claims([]string{"k"}), TTL: time.Minute}}}
	free := holder
	free.Number, free.Commands = 2, []statemachine.Command{statemachine.Release{Seq: 1}}
	stages := map[string]func(fx *fixture){
		"pending": func(fx *fixture) { fx.session.Acquire(1, waitFor("k", time.Minute), 0) },
		"in flight": func(fx *fixture) {
			fx.session.Acquire(1, waitFor("k", time.Minute), 0)
			fx.session.Flush(0)
		},
		"granted": func(fx *fixture) {
			fx.session.Acquire(1, waitFor("k", time.Minute), 0)
			fx.settle(0)
		},
		"queued": func(fx *fixture) {
			fx.commit(holder, 0)
			fx.session.Acquire(1, waitFor("k", time.Minute), 0)
			fx.settle(0)
		},
		"granted from queue": func(fx *fixture) {
			fx.commit(holder, 0)
			fx.session.Acquire(1, waitFor("k", time.Minute), 0)
			fx.settle(0)
			fx.commit(free, 0)
		},
		"rejected": func(fx *fixture) {
			fx.commit(holder, 0)
			try := waitFor("k", time.Minute)
			try.Wait = false
			fx.session.Acquire(1, try, 0)
			fx.settle(0)
		},
	}
	for name, stage := range stages {
		t.Run(name, func(t *testing.T) {
			fx := newFixture(t)
			stage(fx)
			fx.session.Cancel(1, 0)
			fx.settle(0)
			fx.commit(free, 0)
			fx.settle(0)
			require.Equal(t, []Finished{{Ref: 1}}, only[Finished](fx.effects))
			require.Zero(t, fx.session.Len())
			require.Empty(t, fx.session.batcher.Inflight())
			require.Zero(t, fx.session.keepalive.ShortestTimeout())
			require.Equal(t, statemachine.Stats{Sessions: 3}, fx.machine.Stats())
			_, wake := fx.session.Next(0)
			require.False(t, wake)
		})
	}
}

func TestNext_AlwaysAdvances(t *testing.T) {
	fx := newFixture(t)
	now := clock.Instant(0)
	fx.session.Acquire(1, Request{Claims: claims([]string{"k"}), Wait: true, TTL: time.Minute, MaxHold: 4 * time.Second}, now)
	fx.settle(now)
	fx.session.Acquire(2, waitFor("l", time.Minute), now)
	for range 10_000 { // well past every deadline
		next, ok := fx.session.Next(now)
		if !ok {
			break
		}
		require.Greater(t, next, now, "the driver would spin")
		now = next
		fx.flush(now)
	}
	require.Greater(t, now, at(time.Minute))
}

func TestSession_RenewalInterval(t *testing.T) {
	fx := newFixture(t)
	now := clock.Instant(0)
	fx.session.Acquire(1, waitFor("k", 8*time.Second), now)
	fx.settle(now)
	last := now
	for range 1000 {
		next, ok := fx.session.Next(now)
		require.True(t, ok)
		require.LessOrEqual(t, next.Sub(now), 500*time.Millisecond, "a sixteenth of the TTL")
		now = next
		effects := fx.flush(now)
		for _, send := range only[Send](effects) {
			require.Equal(t, 2*time.Second, now.Sub(last), "a quarter of the TTL")
			last = now
			fx.deliver(send, now)
		}
		require.Empty(t, only[Lost](effects))
	}
}

// A session with too many requests for one entry is not deleted immediately, but
// Close still completes.
func TestClose_ManyRequests(t *testing.T) {
	for _, stateCopy := range []bool{false, true} {
		fx := newFixture(t)
		for ref := range Ref(statemachine.MaxExpiriesPerEntry + 2) {
			fx.session.Acquire(ref+1, waitFor("k", time.Minute), 0)
		}
		fx.settle(0)
		fx.session.Close(0)
		sends := only[Send](fx.flush(0))
		require.Len(t, sends, 1)
		e := apply(fx.machine, decode(t, self, sends[0].Data))
		state := fx.machine.SessionState(self)
		require.Len(t, state.Requests, 2, "the leader expires the rest")
		if stateCopy {
			fx.session.Installed(state, 0)
		} else {
			fx.session.Applied(e.index, e.events, 0)
		}
		require.Equal(t, []Effect{Closed{}}, fx.flush(0), "stateCopy=%v", stateCopy)
		require.Zero(t, fx.session.Len())
	}
}

func TestSession_FreesMemory(t *testing.T) {
	const requests = 100_000
	s, _ := newOpen()
	before := testutil.HeapBytes()
	for ref := range Ref(requests) {
		s.Acquire(ref+1, waitFor("k", time.Minute), 0)
		s.Flush(0)
	}
	require.Equal(t, requests, s.Len())
	for ref := range Ref(requests) {
		s.Cancel(requests-ref, 0)
	}
	s.Effects()
	require.Less(t, s.Len(), batcher.BaseInflight+1)
	for len(s.batcher.Inflight()) > 0 {
		f := s.batcher.Inflight()[0]
		s.Applied(s.Index()+1, []statemachine.Event{
			statemachine.Applied{Session: 1, Number: f.Number},
		}, 0)
		s.Flush(0)
	}
	require.Zero(t, s.Len())
	s.Effects()
	require.Less(t, testutil.HeapBytes()-before, int64(1<<20))
	runtime.KeepAlive(s)
}

func TestFlush_EncodingErrorIsFatal(t *testing.T) {
	fx := newFixture(t)
	fx.session.Acquire(1, waitFor(string(make([]byte, statemachine.MaxCatalogBytes+1)), time.Minute), 0)
	fatal := only[Fatal](fx.flush(0))
	require.Len(t, fatal, 1)
	require.ErrorContains(t, fatal[0].Err, "encode batch")
	fx.session.Acquire(2, waitFor("k", time.Minute), 0)
	fx.session.Resend(0)
	require.Empty(t, fx.flush(0), "sent after Fatal")
}

func TestJitter_DeterministicAndSpread(t *testing.T) {
	s, again := New(testConfig(self)), New(testConfig(self))
	seen := map[time.Duration]bool{}
	for attempt := range 100 {
		f := batcher.Inflight{Number: 7, Attempt: attempt}
		d := s.jitter(&f, time.Second)
		require.Less(t, d, time.Second)
		require.GreaterOrEqual(t, d, time.Duration(0))
		require.Equal(t, d, again.jitter(&f, time.Second))
		seen[d] = true
	}
	require.Greater(t, len(seen), 90)
	require.Zero(t, s.jitter(&batcher.Inflight{}, 0))
}

// A new session is empty until its first batch is applied. Clients that compete for
// the last free session must not reclaim it from each other forever.
func TestOpen_NoReclaimLivelock(t *testing.T) {
	const clients, roundTrip = 20, 5 * time.Millisecond
	m := statemachine.New(statemachine.Bootstrap{Group: 1})
	var sessions []*Session
	for i := range byte(clients) {
		s := New(testConfig(statemachine.Owner{i + 1}))
		s.Acquire(1, waitFor("k", time.Minute), 0)
		sessions = append(sessions, s)
	}
	var effects []Effect
	for now := at(0); now < at(5*time.Second); now = now.Add(roundTrip) {
		var log []entry
		for _, s := range sessions {
			s.Flush(now)
			for _, e := range s.Effects() {
				effects = append(effects, e)
				if send, ok := e.(Send); ok {
					log = append(log, apply(m, decode(t, s.cfg.Owner, send.Data)))
				}
			}
		}
		for _, s := range sessions {
			for _, e := range log {
				s.Applied(e.index, e.events, now)
			}
		}
	}
	require.Len(t, only[Granted](effects), 1)
	require.Len(t, only[Rejected](effects), clients-1)
}

// A request that arrives between a rejection and the next Flush must not wait for
// the rejected attempt to time out.
func TestOpen_RequestAfterRejection(t *testing.T) {
	fx := &fixture{t: t, session: New(testConfig(self)), machine: statemachine.New(statemachine.Bootstrap{Group: 1})}
	fx.session.Acquire(1, waitFor("k", time.Minute), 0)
	open := fx.flush(0)
	fx.commit(openClient(self, 0), 0)
	require.Len(t, only[Rejected](fx.session.Effects()), 1)
	fx.session.Acquire(2, waitFor("k", time.Minute), 0)
	require.Equal(t, open, fx.flush(0))
}

func TestFlush_CoalescesRequests(t *testing.T) {
	fx := newFixture(t)
	for ref, key := range []string{"a", "b", "c"} {
		fx.session.Acquire(Ref(ref+1), waitFor(key, time.Minute), 0)
		require.Empty(t, fx.session.Effects())
	}
	fx.session.Cancel(2, 0)
	require.Equal(t, []Effect{Finished{Ref: 2}}, fx.session.Effects())
	sends := only[Send](fx.flush(0))
	require.Len(t, sends, 1)
	batch, err := statemachine.DecodeBatch(sends[0].Data)
	require.NoError(t, err)
	require.Len(t, batch.Commands, 2)
	require.Empty(t, fx.flush(0))
}

// leaseBytes is the expected memory per lease: a request and three map entries.
// An entry takes 24 to 38 bytes, depending on the load factor.
const leaseBytes = 48 + 3*24

func TestSession_MemoryPerLease(t *testing.T) {
	each := requestBytes(t, true)
	t.Logf("%d bytes per lease", each)
	require.Less(t, each, leaseBytes*115/100)
}

// BenchmarkHeap measures the memory per lease and per waiter.
func BenchmarkHeap(b *testing.B) {
	for range b.N {
		b.ReportMetric(float64(requestBytes(b, true)), "B/lease")
		b.ReportMetric(float64(requestBytes(b, false)), "B/waiter")
	}
}

// requestBytes returns the memory that a Session uses per lease or, if granted is
// false, per waiter. The request count gives the maps a high load factor.
func requestBytes(t testing.TB, granted bool) int {
	const requests = 100_000
	s, _ := newOpen()
	before := testutil.HeapBytes()
	index, submitted, applied := s.Index(), 0, 0
	for applied < requests {
		s.Credit(protocol.Credit{Bytes: batcher.MaxBytes}, 0)
		s.Flush(0)
		for _, send := range only[Send](s.Effects()) {
			batch, err := statemachine.DecodeBatch(send.Data)
			require.NoError(t, err)
			events := []statemachine.Event{statemachine.Applied{Session: 1, Number: batch.Number}}
			for _, c := range batch.Commands {
				id := statemachine.LeaseID{Session: 1, Seq: c.(statemachine.Acquire).Seq}
				if granted {
					events = append(events, statemachine.Granted{Lease: id, Token: 1, LastBatch: batch.Number})
				} else {
					events = append(events, statemachine.Queued{Lease: id})
				}
				applied++
			}
			index++
			s.Applied(index, events, 0)
		}
		for range min(1000, requests-submitted) {
			submitted++
			s.Acquire(Ref(submitted), waitFor(fmt.Sprintf("customer/%08d/billing", submitted), time.Minute), 0)
		}
	}
	s.Effects()
	require.Equal(t, requests, s.Len())
	each := (testutil.HeapBytes() - before) / requests
	runtime.KeepAlive(s)
	return int(each)
}

func TestSession_RequestLimit(t *testing.T) {
	const limit = statemachine.MaxSessionRequests
	fx := newFixture(t)
	for ref := Ref(1); ref <= limit+1; ref++ {
		fx.session.Acquire(ref, waitFor(fmt.Sprint("key-", ref), time.Minute), 0)
	}
	fx.settle(0)
	require.Empty(t, only[Lost](fx.effects))
	require.Equal(t, []Rejected{{Ref: limit + 1, Reason: statemachine.RejectedSessionFull}}, only[Rejected](fx.effects))
	require.Equal(t, limit, fx.session.Leases())
	require.Equal(t, limit, fx.machine.Stats().Leases)
}

func TestSession_SetAttemptTimeout(t *testing.T) {
	fx := newFixture(t)
	fx.session.SetAttemptTimeout(3 * time.Second)
	fx.session.Acquire(1, waitFor("k", time.Minute), 0)
	require.Equal(t, 3*time.Second, only[Send](fx.flush(0))[0].Timeout)
}
