package expiry

import (
	"cmp"
	"math"
	"math/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

func TestDeadline(t *testing.T) {
	const ttl = 10 * time.Second
	for _, test := range []struct {
		name              string
		renewed, promoted time.Duration
		want              time.Duration
	}{
		{"no leader change", 20 * time.Second, 0, 30 * time.Second},
		{"early leader change", 20 * time.Second, 25 * time.Second, 30 * time.Second},
		{"late leader change", 20 * time.Second, 28 * time.Second, 33 * time.Second},
		{"leader change after the deadline", 20 * time.Second, 34 * time.Second, 39 * time.Second},
		{"capped at twice the TTL", 20 * time.Second, 36 * time.Second, 40 * time.Second},
		{"leader change after the cap", 20 * time.Second, 90 * time.Second, 40 * time.Second},
	} {
		t.Run(test.name, func(t *testing.T) {
			require.Equal(t, clock.Instant(test.want),
				deadline(clock.Instant(test.renewed), clock.Instant(test.promoted), ttl))
		})
	}
	t.Run("no overflow", func(t *testing.T) {
		now := clock.Instant(100 * 365 * 24 * time.Hour)
		require.Greater(t, deadline(now, now, math.MaxInt64), now)
	})
}

// The closed form must equal applying the grace period at every election.
func TestDeadline_MatchesIterativeRule(t *testing.T) {
	seed := int64(testutil.Seed(t))
	random := rand.New(rand.NewSource(seed))
	for range 2_000 {
		ttl := 2 * time.Duration(1+random.Int63n(int64(time.Minute)))
		renewed := clock.Instant(random.Int63n(int64(time.Minute)))
		stepped := renewed.Add(ttl)
		for now, n := renewed, random.Intn(12); n > 0; n-- {
			now = now.Add(time.Duration(random.Int63n(int64(ttl))))
			stepped = min(max(stepped, now.Add(ttl/2)), renewed.Add(2*ttl))
			require.Equal(t, stepped, deadline(renewed, now, ttl))
		}
	}
}

func TestTimerQueue_MatchesModel(t *testing.T) {
	seed := int64(testutil.Seed(t))
	random := rand.New(rand.NewSource(seed))
	s := newTimerSet()
	model := make(map[statemachine.Timer]time.Duration)
	for range 5_000 {
		timer := statemachine.Timer{Token: token.Token(random.Intn(25)), Kind: statemachine.TimerKind(1 + random.Intn(2))}
		if d := time.Duration(1 + random.Intn(20)); random.Intn(2) == 0 {
			model[timer] = min(d, cmp.Or(model[timer], d))
			s.start(0, statemachine.Process{}, statemachine.TimerStarted{Timer: timer, Duration: d})
		} else {
			delete(model, timer)
			s.stop(timer)
		}
		q := cmp.Or(s.queues[statemachine.Process{}], new(timerQueue))
		require.Len(t, q.entries, len(model))
		require.Len(t, s.byTimer, len(model))
		for other, end := range model {
			first := q.entries[0]
			order := cmp.Or(cmp.Compare(first.due, clock.Instant(end)), cmp.Compare(first.Token, other.Token), cmp.Compare(first.Kind, other.Kind))
			if order > 0 || s.byTimer[other].due != clock.Instant(end) {
				t.Fatalf("first is %+v, but %+v should be due at %v", first, s.byTimer[other], end)
			}
		}
	}
}
