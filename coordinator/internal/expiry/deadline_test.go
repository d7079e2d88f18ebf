package expiry

import (
	"math"
	"math/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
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
	seed := time.Now().UnixNano()
	t.Logf("seed %d", seed)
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

func TestMaxHoldQueue_MatchesModel(t *testing.T) {
	seed := time.Now().UnixNano()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewSource(seed))
	var l maxHoldQueue
	model := make(map[statemachine.LeaseID]clock.Instant)
	for range 5_000 {
		id := statemachine.LeaseID{Session: 1, Seq: statemachine.Seq(random.Intn(50))}
		if random.Intn(2) == 0 {
			model[id] = clock.Instant(random.Intn(1000))
			l.add(id, model[id])
		} else {
			delete(model, id)
			l.remove(id)
		}
		require.Len(t, l.entries, len(model))
		require.Len(t, l.byLease, len(model))
		first, due, ok := l.first()
		require.Equal(t, len(model) > 0, ok)
		for other, end := range model {
			require.True(t, due < end || due == end && first.Seq <= other.Seq,
				"first is %v at %v, but %v is due at %v", first, due, other, end)
		}
		if ok {
			require.Equal(t, model[first], due)
		}
	}
}

func TestMaxHoldQueue_BreaksTiesByLeaseID(t *testing.T) {
	var l maxHoldQueue
	for _, id := range []statemachine.LeaseID{
		{Session: 2, Seq: 1}, {Session: 1, Seq: 2}, {Session: 1, Seq: 1},
	} {
		l.add(id, 7)
	}
	var order []string
	for {
		id, _, ok := l.first()
		if !ok {
			break
		}
		order = append(order, id.String())
		l.remove(id)
	}
	require.Equal(t, []string{"1.1", "1.2", "2.1"}, order)
}
