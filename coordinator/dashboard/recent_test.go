package dashboard

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func requestMeta(request int) coordinator.RequestMeta {
	return coordinator.RequestMeta{Request: uint64(request), Keys: []string{fmt.Sprint("key ", request)}, TTL: time.Minute, Token: 7, Group: 3}
}

func TestRecent_AcquireResults(t *testing.T) {
	d := New(Options{})
	for result := coordinator.ResultOther; result <= coordinator.ResultClosed; result++ {
		to := coordinator.StateFailed
		if result == coordinator.ResultAcquired {
			to = coordinator.StateActive
		}
		for range int(result) + 1 {
			d.Observe(&coordinator.StateEvent{RequestMeta: requestMeta(1), At: noon, To: to, Result: result, Duration: time.Second})
		}
	}
	v := d.view(t.Context(), noon, listOptions{})
	for result := coordinator.ResultOther; result <= coordinator.ResultClosed; result++ {
		require.EqualValues(t, result+1, v.AcquireResults[result.String()])
	}
	require.EqualValues(t, coordinator.ResultAcquired+1, v.Trend.Points[59].Acquired)
	require.Equal(t, 78-v.Trend.Points[59].Acquired, v.Trend.Points[59].Failed)
	require.Greater(t, v.Trend.Points[59].WaitP50, 1.0)
	require.Equal(t, []hotKey{{Key: "key 1", Waited: 78, Busy: int64(coordinator.ResultLocked) + 1}}, v.Hot)
}

func TestRecent_Losses(t *testing.T) {
	d := New(Options{})
	details := map[string]bool{}
	for reason := coordinator.LossUnknown; reason <= coordinator.LossClosed; reason++ {
		d.Observe(&coordinator.StateEvent{
			RequestMeta: requestMeta(int(reason)), At: noon, From: coordinator.StateActive, To: coordinator.StateLost, Loss: reason, Duration: time.Second,
		})
		l := d.view(t.Context(), noon, listOptions{}).Losses[0]
		require.Equal(t, lossRow{
			At: noon, Request: uint64(reason), Key: fmt.Sprint("key ", int(reason)), Keys: 1, Token: "7", Group: 3,
			Reason: reason.String(), Detail: l.Detail, Held: 1, TTL: 60,
		}, l)
		details[l.Detail] = true
	}
	require.Len(t, details, int(coordinator.LossClosed)+1)
	d.Observe(&coordinator.LateReleaseEvent{RequestMeta: requestMeta(int(coordinator.LossMaxHold)), At: noon, After: 3 * time.Second})
	for _, l := range d.view(t.Context(), noon, listOptions{}).Losses {
		if l.Request == uint64(coordinator.LossMaxHold) {
			require.Equal(t, 3.0, *l.ReleasedAfter)
		} else {
			require.Nil(t, l.ReleasedAfter)
		}
	}
	require.Equal(t, len(details), d.view(t.Context(), noon, listOptions{}).Trend.Points[59].Losses)
}

func TestRecent_Events(t *testing.T) {
	d := New(Options{})
	for _, e := range []coordinator.Event{
		&coordinator.LeaderEvent{At: noon, Group: 3, Term: 5},
		&coordinator.LeaderEvent{At: noon, Group: 3, Leader: 2, LeaderName: "pod-2", Term: 5},
		&coordinator.RenewalEvent{At: noon, Group: 3, Failing: true, Leases: 8}, // transient: not shown
		&coordinator.RenewalEvent{At: noon, Group: 3, Leases: 8},
		&coordinator.RenewalEvent{At: noon, Group: 3, Failing: true, Leases: 9},
		&coordinator.RenewalEvent{At: noon, Group: 3, Failing: true, Persistent: true, Leases: 9},
		&coordinator.RenewalEvent{At: noon, Group: 3, Persistent: true, Leases: 9},
		&coordinator.RenewalEvent{At: noon, Group: 3, Failing: true, Persistent: true}, // no leases: not shown
		&coordinator.ExpiryEvent{At: noon, Group: 3, Leases: 9},
		&coordinator.CommitEvent{At: noon, Group: 3},
		&coordinator.DroppedEvent{Events: 11},
	} {
		d.Observe(e)
	}
	v := d.view(t.Context(), noon, listOptions{})
	require.Equal(t, []eventRow{
		{noon, true, "group 3: local leases expired: 9"},
		{noon, false, "group 3: renewal recovered; leases: 9"},
		{noon, true, "group 3: renewal failing; leases: 9"},
		{noon, false, "group 3: pod-2 is leader in term 5"},
		{noon, true, "group 3: no leader in term 5"},
	}, v.Events)
	require.Equal(t, 2, v.Trend.Points[59].LeaderChanges)
	require.EqualValues(t, 11, v.Dropped)
}

func TestRecent_BoundedMemory(t *testing.T) {
	m := newRecent()
	for i := range 10_000 {
		at := noon.Add(time.Duration(i) * time.Second)
		m.record(&coordinator.StateEvent{RequestMeta: requestMeta(i), At: at, To: coordinator.StateActive, Result: coordinator.ResultAcquired, Duration: time.Second})
		if i%10 == 0 {
			m.record(&coordinator.StateEvent{RequestMeta: requestMeta(i), At: at, To: coordinator.StateLost})
			m.record(&coordinator.ExpiryEvent{At: at, Leases: i})
		}
	}
	require.Len(t, m.hotKeys.Keys(noon.Add(10_000*time.Second)), 2*128)
	require.Equal(t, maxLosses, cap(m.losses.newest()))
	require.Len(t, m.losses.values, maxLosses)
	require.Len(t, m.events.values, maxEvents)
	require.Len(t, m.results, 12)
	require.Equal(t, "key 9990", m.losses.newest()[0].Key)
	require.Equal(t, "key 8000", m.losses.newest()[maxLosses-1].Key)
	require.Contains(t, m.events.newest()[0].Message, "9990")
}

func TestTrend_Quantiles(t *testing.T) {
	for _, d := range []time.Duration{0, 1, waitUnit, waitUnit + 1, time.Millisecond, time.Second, time.Hour, 36 * time.Hour} {
		m := &interval{}
		m.addAcquire(d, true)
		got := m.quantile(0.5)
		require.GreaterOrEqual(t, got, d)
		require.Less(t, got, max(2*d, waitUnit+1))
	}
	m := &interval{}
	require.Zero(t, m.quantile(0.5))
	for range 99 {
		m.addAcquire(waitUnit, true)
	}
	m.addAcquire(time.Second, true)
	require.Equal(t, waitUnit, m.quantile(0.5))
	require.Equal(t, waitUnit, m.quantile(0.99))
	m.addAcquire(time.Second, true)
	require.Greater(t, m.quantile(0.99), time.Second)
	m.addAcquire(1<<62, true)
	require.Equal(t, 1, m.waits[waitBuckets-1])
}

func TestTrend_Ranges(t *testing.T) {
	tr := newTrends()
	for _, age := range []time.Duration{time.Hour, 59 * time.Minute, 5 * time.Minute, 59 * time.Second, 0} {
		tr.update(noon.Add(-age), func(s *interval) { s.losses++ })
	}
	for _, tt := range []struct {
		name          string
		uptime, later time.Duration
		want          map[int]int // losses by point
	}{
		{uptime: time.Minute, want: map[int]int{0: 1, 59: 1}},
		{uptime: 5 * time.Minute, want: map[int]int{29: 1, 53: 1, 59: 1}},
		{uptime: time.Hour, want: map[int]int{0: 1, 54: 1, 58: 1, 59: 1}},
		{name: "1m", uptime: time.Hour, later: time.Second, want: map[int]int{58: 1}},
		{name: "1h", later: 2 * time.Hour, want: map[int]int{}},
	} {
		got := map[int]int{}
		for i, p := range tr.view(noon.Add(tt.later), tt.name, tt.uptime).Points {
			if p.Losses > 0 {
				got[i] = p.Losses
			}
		}
		require.Equal(t, tt.want, got, "%+v", tt)
	}
}

func TestChart_Axes(t *testing.T) {
	require.Equal(t, []string{"2", "1", "0"}, linearAxis([]float64{0}).ticks)
	counts := []float64{0, 30, 45}
	require.Equal(t, []string{"60", "30", "0"}, linearAxis(counts).ticks)
	require.Equal(t, "M1.5 100v-50.0M2.5 100v-75.0", linearAxis(counts).bars(counts))

	require.Equal(t, []string{"10 s", "100 ms", "1 ms"}, logAxis([]float64{0, 0.002, 4}).ticks)
	wide := logAxis([]float64{0.002, 16})
	require.Equal(t, []string{"100 s", "100 ms", "0.1 ms"}, wide.ticks)
	require.Equal(t, "M0.5 100v-50.0", wide.bars([]float64{0.1}))
}

func BenchmarkRecord(b *testing.B) {
	for _, keys := range []int{1, 100_000} {
		b.Run(fmt.Sprintf("%d keys", keys), func(b *testing.B) {
			b.ReportAllocs()
			m := newRecent()
			requests := make([]coordinator.RequestMeta, keys)
			for i := range requests {
				requests[i] = requestMeta(i)
			}
			e := &coordinator.StateEvent{At: noon, To: coordinator.StateActive, Result: coordinator.ResultAcquired}
			for i := range b.N {
				e.RequestMeta, e.Duration = requests[i%keys], time.Duration(1000+i%500)*time.Microsecond
				m.record(e)
			}
		})
	}
}
