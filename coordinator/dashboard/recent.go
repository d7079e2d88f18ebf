package dashboard

import (
	"fmt"
	"math/bits"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	maxLosses = 200
	maxEvents = 100
)

// recent is a bounded summary of the local node's events.
type recent struct {
	hotKeys hotKeys
	trend   trend
	losses  ring[lossRow]
	events  ring[eventRow]
	results map[string]uint64
	dropped uint64
}

func newRecent() recent {
	r := recent{hotKeys: newHotKeys(), losses: newRing[lossRow](maxLosses), events: newRing[eventRow](maxEvents), results: map[string]uint64{}}
	for result := coordinator.ResultOther; result <= coordinator.ResultClosed; result++ {
		r.results[result.String()] = 0
	}
	return r
}

func (r *recent) record(e coordinator.Event) {
	switch e := e.(type) {
	case *coordinator.StateEvent:
		r.stateChanged(e)
	case *coordinator.LateReleaseEvent:
		r.losses.each(func(l *lossRow) bool {
			if l.Request != e.Request {
				return true
			}
			after := seconds(e.After)
			l.ReleasedAfter = &after
			return false
		})
	case *coordinator.RenewalEvent:
		status := "renewal recovered"
		if e.Failing {
			status = "renewal failing"
		}
		if e.Persistent && e.Leases > 0 { // otherwise no lease is at risk
			r.addEvent(e.At, e.Failing, "group %d: %s, %d leases", e.Group, status, e.Leases)
		}
	case *coordinator.ExpiryEvent:
		r.addEvent(e.At, true, "group %d: %d local leases expired", e.Group, e.Leases)
	case *coordinator.LeaderEvent:
		r.trend.get(e.At).leader++
		if e.Leader == 0 {
			r.addEvent(e.At, true, "group %d: no leader in term %d", e.Group, e.Term)
		} else {
			r.addEvent(e.At, false, "group %d: node %d is leader in term %d", e.Group, e.Leader, e.Term)
		}
	case *coordinator.DroppedEvent:
		r.dropped += e.Events
	}
}

func (r *recent) addEvent(at time.Time, bad bool, format string, args ...any) {
	r.events.add(eventRow{At: at.UTC(), Bad: bad, Message: fmt.Sprintf(format, args...)})
}

func (r *recent) stateChanged(e *coordinator.StateEvent) {
	minute := r.trend.get(e.At)
	switch e.To {
	case coordinator.StateActive, coordinator.StateFailed:
		r.results[e.Result.String()]++
		minute.wait(e.Duration)
		for _, key := range e.Keys {
			r.hotKeys.add(e.At, key, e.Duration)
		}
		if e.To == coordinator.StateActive {
			minute.acquired++
		} else {
			minute.failed++
		}
	case coordinator.StateLost:
		minute.losses++
		r.losses.add(lossRow{
			At: e.At.UTC(), Request: e.Request, Key: e.Keys[0], Keys: len(e.Keys), Token: e.Token.String(), Group: e.Group,
			Reason: e.Loss.String(), Detail: describeLoss(e), Held: seconds(e.Duration), TTL: seconds(e.TTL),
		})
	}
}

func describeLoss(e *coordinator.StateEvent) string {
	switch e.Loss {
	case coordinator.LossRevoked:
		return fmt.Sprint(e.Err) // names the revoking process and its reason
	case coordinator.LossRenewalTimeout:
		return "no renewal was confirmed in time"
	case coordinator.LossMaxHold:
		return "the maximum hold time was reached"
	case coordinator.LossExpired:
		return "the leader saw no renewal within the TTL"
	case coordinator.LossClusterChanged:
		return "the cluster was recovered with a higher epoch"
	case coordinator.LossStopped:
		return "the node stopped after a fatal error"
	case coordinator.LossClosed:
		return "the node was closed"
	}
	return "the lease was missing from the group's state"
}

const (
	// trendMinutes is the number of minutes of history that a trend keeps.
	trendMinutes = 60
	// Histogram bucket i counts waits of up to waitUnit<<i. The last bucket (about
	// 37 hours) also counts longer waits.
	waitBuckets = 32
	waitUnit    = time.Millisecond / 16
)

// minute holds the counters for one minute.
type minute struct {
	at                               int64 // minutes since the Unix epoch
	acquired, failed, losses, leader int
	waits                            [waitBuckets]int
}

// trend is a ring buffer of per-minute counters.
type trend struct{ minutes [trendMinutes]minute }

// get returns the counters for the minute containing at.
func (t *trend) get(at time.Time) *minute {
	n := at.Unix() / 60
	m := &t.minutes[((n%trendMinutes)+trendMinutes)%trendMinutes]
	if m.at != n {
		*m = minute{at: n}
	}
	return m
}

func (m *minute) wait(d time.Duration) {
	m.waits[min(bits.Len64(uint64(max(0, d-1)/waitUnit)), waitBuckets-1)]++
}

// quantile returns the upper bound of the bucket containing quantile q, or 0 if
// there are no samples.
func (m *minute) quantile(q float64) time.Duration {
	total := 0
	for _, n := range m.waits {
		total += n
	}
	sum := 0
	for i, n := range m.waits {
		if sum += n; n > 0 && float64(sum) >= q*float64(total) {
			return waitUnit << i
		}
	}
	return 0
}

// view returns the last hour, oldest minute first.
func (t *trend) view(now time.Time) []trendPoint {
	points := make([]trendPoint, trendMinutes)
	for i := range points {
		at := now.Add(time.Duration(i-trendMinutes+1) * time.Minute)
		m := minute{at: at.Unix() / 60}
		if counted := t.minutes[((m.at%trendMinutes)+trendMinutes)%trendMinutes]; counted.at == m.at {
			m = counted
		}
		points[i] = trendPoint{
			At: time.Unix(m.at*60, 0).UTC(), Acquired: m.acquired, Failed: m.failed, Losses: m.losses, LeaderChanges: m.leader,
			WaitP50: seconds(m.quantile(0.5)), WaitP99: seconds(m.quantile(0.99)),
		}
	}
	return points
}

// ring is a ring buffer of the most recent values.
type ring[T any] struct {
	values []T
	size   int
	next   int // index to overwrite once the buffer is full
}

func newRing[T any](size int) ring[T] { return ring[T]{size: size} }

func (r *ring[T]) add(v T) {
	if len(r.values) < r.size {
		r.values = append(r.values, v)
		return
	}
	r.values[r.next] = v
	r.next = (r.next + 1) % r.size
}

// each calls fn on each value, newest first, until fn returns false.
func (r *ring[T]) each(fn func(*T) bool) {
	for i := range r.values {
		if !fn(&r.values[(r.next+2*len(r.values)-1-i)%len(r.values)]) {
			return
		}
	}
}

// newest returns a copy of the values, newest first.
func (r *ring[T]) newest() []T {
	all := make([]T, 0, len(r.values))
	r.each(func(v *T) bool {
		all = append(all, *v)
		return true
	})
	return all
}
