package session

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/batcher"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// A member delays, loses, reorders and truncates batches, withholds credit, and replaces events
// with state copies. The test takes all times from the effects of the session, so the rules also
// bind any later mechanism:
//
//   - G3: validity counts from the time at which the last applied batch first left the session.
//   - G5: while it holds a lease, the session sends something in every quarter of the TTL.
//   - While a batch may be sent, no command but an Acquire waits.
func TestSession_RenewsWhateverTheMemberDoes(t *testing.T) {
	const runs, steps, ttl = 20, 400, 10 * time.Second
	rng := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	var delayed, withoutCredit int // renewals
	for range runs {
		s, machine := newOpen()
		var (
			now, lastSend clock.Instant
			network       []Send
			lastRef       Ref
			firstSend     = map[statemachine.BatchNumber]clock.Instant{}
		)
		deliveries := rng.IntN(20) // of 40 steps
		flush := func() {
			if s.Leases() > 0 {
				require.LessOrEqual(t, now.Sub(lastSend), ttl/4, "G5")
			}
			s.Flush(now)
			for _, send := range only[Send](s.Effects()) {
				network = append(network, send)
				lastSend = now
				if send.Attempt == 1 {
					firstSend[send.Number] = now
				}
				if send.Delay > 0 {
					delayed++
				}
				if len(decode(t, self, send.Data).Commands) == 0 && s.flow.askedAt != never {
					withoutCredit++
				}
			}
			for _, f := range s.batcher.Inflight() {
				require.Equal(t, firstSend[f.Number], f.FirstSend, "G3, if this batch is applied next")
			}
			if renewed, ok := s.LastRenewal(); ok {
				require.Equal(t, firstSend[machine.SessionState(self).LastBatch], renewed, "G3")
			}
			if len(s.batcher.Inflight()) < batcher.BaseInflight {
				require.Equal(t, s.batcher.PendingAcquires(), s.batcher.Pending())
			}
		}
		deliver := func(send Send) {
			b := decode(t, self, send.Data)
			if keep := rng.IntN(len(b.Commands) + 2); keep < len(b.Commands) {
				b.Commands = append(b.Commands[:keep], statemachine.Drop{Commands: uint16(len(b.Commands) - keep)})
			}
			if e := apply(machine, b); rng.IntN(4) > 0 {
				s.Applied(e.index, e.events, now)
			} else {
				s.Installed(machine.SessionState(self), now)
			}
		}
		for range steps {
			switch action := rng.IntN(40); {
			case action < 2:
				lastRef++
				r := waitFor(fmt.Sprint(lastRef), ttl)
				r.Metadata = strings.Repeat("m", rng.IntN(2)*statemachine.MaxMetadataBytes) // large batches have their own retries
				s.Acquire(lastRef, r, now)
			case action == 2:
				s.Release(1+Ref(rng.IntN(int(lastRef)+1)), now)
			case action == 3:
				s.Credit(protocol.Credit{Bytes: 1 + rng.IntN(100), Waited: time.Duration(rng.IntN(2))}, now)
			case action == 4:
				network = nil
			case action == 5:
				s.Resend(now)
			case action <= 6+deliveries && len(network) > 0:
				i := rng.IntN(len(network))
				deliver(network[i])
				network = append(network[:i], network[i+1:]...)
			default:
				if next, ok := s.Next(now); ok {
					require.Greater(t, next, now, "Flush has left something that is due")
					now = next
				}
			}
			flush()
		}
	}
	require.Positive(t, delayed)
	require.Positive(t, withoutCredit)
}

func TestSession_OnlyRoutineRenewalsMayWait(t *testing.T) {
	const ttl = 8 * time.Second
	due := at(ttl / 4)
	sendsAfter := func(late time.Duration, input func(*Session)) []Send {
		fx := newFixture(t)
		fx.session.Acquire(1, waitFor("k", ttl), 0)
		fx.settle(0)
		input(fx.session)
		return only[Send](fx.flush(due.Add(late)))
	}
	delay := func(late time.Duration, input func(*Session)) time.Duration {
		sends := sendsAfter(late, input)
		return sends[len(sends)-1].Delay
	}
	require.Equal(t, ttl/100, delay(0, func(*Session) {}))
	require.Zero(t, delay(ttl/100, func(*Session) {}), "late")
	require.Zero(t, delay(0, func(s *Session) { s.RoundTrip(2, due) }), "round trip")
	require.Zero(t, delay(0, func(s *Session) { s.Acquire(2, waitFor("l", ttl), due) }), "command")
	require.Equal(t, ttl/100, delay(0, func(s *Session) { s.Resend(due) }), "failover")
	require.Equal(t, ttl/100, delay(ttl/5, func(s *Session) { s.Flush(due) }), "retry")

	// The router lets a renewal wait too, even if it has no delay.
	roundTrip := sendsAfter(0, func(s *Session) { s.RoundTrip(2, due) })[0]
	require.False(t, roundTrip.Renewal)
}

func TestSession_FitsCreditToLink(t *testing.T) {
	const before = 8 * freeBytes
	credit := func(elapsed, waited time.Duration) int {
		s, _ := newOpen()
		s.flow = flow{limited: true, maxCredit: before}
		s.Credit(protocol.Credit{Bytes: 100 * before, Waited: waited}, at(elapsed))
		return s.room()
	}
	require.Equal(t, 2*before, credit(time.Millisecond, 0), "fast link")
	require.Equal(t, 2*before, credit(time.Second, time.Second), "busy member")
	require.InDelta(t, before/linkDivisor, credit(time.Second, 0), 1, "narrow link")
}

// See batcher.Batcher.BelowLimits.
func TestSession_RenewalWaitsOnlyAtInflightLimit(t *testing.T) {
	const ttl = 8 * time.Second
	due := at(ttl / 4)
	for inflight, renewals := range map[int]int{batcher.BaseInflight: 1, batcher.MaxInflight: 0} {
		fx := newFixture(t)
		s := fx.session
		s.Acquire(1, waitFor("k", ttl), 0)
		fx.settle(0)
		for range inflight {
			s.batcher.BuildEmpty(0, 0, s.cfg.Nonce()).RetryAt = never
		}
		next, _ := s.Next(due)
		require.Equal(t, renewals > 0, next <= due, "%d in flight", inflight)
		require.Len(t, only[Send](fx.flush(due)), renewals, "%d in flight", inflight)
	}
}
