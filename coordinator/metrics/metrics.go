package metrics

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

const namespace = "palisade"

// Metrics is an observer of a node and a collector of what it was told. All its
// methods are safe for concurrent use. Nodes that share one are counted as one.
type Metrics struct {
	waits, holds, overrunTimes                                        *prometheus.HistogramVec
	releases, remaining, commits, applies, sizes, delays              prometheus.Histogram
	losses                                                            *prometheus.CounterVec
	overruns, expiries, renewals, renewFailures, staleWrites, retries prometheus.Counter
	leaderChanges, elections, dropped                                 prometheus.Counter

	watched atomic.Pointer[status]

	mu    sync.Mutex
	terms map[int]uint64 // by group
}

// New returns metrics that have counted nothing.
func New() *Metrics {
	m := &Metrics{
		waits:         vector("wait_seconds", "How long requests waited, by how that ended.", durations, "end"),
		holds:         vector("hold_seconds", "How long leases were held, until they were released or lost.", durations, "end"),
		releases:      histogram("release_seconds", "From a release to its confirmation.", durations),
		remaining:     histogram("remaining_ratio", "What was left of the safe window at a release, as a share of the TTL.", shares),
		overrunTimes:  vector("overrun_seconds", "How long after its loss a lost lease was released, by the reason of the loss.", durations, "reason"),
		commits:       histogram("commit_seconds", "From a batch's first attempt until it is seen applied.", durations),
		applies:       histogram("apply_seconds", "The last part of commit_seconds: from when a replica began to apply the batch.", durations),
		sizes:         histogram("batch_bytes", "Sizes of the batches.", prometheus.ExponentialBuckets(64, 4, 8)),
		delays:        histogram("schedule_delay_seconds", "How late a timer of a second was.", durations),
		overruns:      counter("overruns_total", "Leases released by their owner after they were lost, except by the closing of the node."),
		expiries:      counter("expiries_total", "Leases that a group expired although this process lived."),
		renewals:      counter("renewals_total", "Batches seen applied while the node had leases in their group: each renews them all."),
		renewFailures: counter("renew_failures_total", "How often renewing leases began to fail in a group."),
		staleWrites:   counter("stale_writes_total", "Writes that guards refused as stale."),
		retries:       counter("batch_retries_total", "Attempts to send a batch again."),
		leaderChanges: counter("leader_changes_total", "Changes of leader or term, all groups together."),
		elections:     counter("elections_total", "Rises of a term, all groups together."),
		dropped:       counter("dropped_events_total", "Events that were not counted."),
		losses: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: namespace, Name: "losses_total", Help: "Leases lost, by reason.",
		}, []string{"reason"}),
		terms: make(map[int]uint64),
	}
	// What has not happened yet shows as zero: an alert on a rise needs the zero.
	for end := coordinator.ResultOther; end <= coordinator.ResultClosed; end++ {
		m.waits.WithLabelValues(end.String())
	}
	for reason := coordinator.LossUnknown; reason <= coordinator.LossClosed; reason++ {
		m.losses.WithLabelValues(reason.String())
		if reason != coordinator.LossClosed {
			m.overrunTimes.WithLabelValues(reason.String())
		}
	}
	m.holds.WithLabelValues(released)
	m.holds.WithLabelValues(lost)
	return m
}

// How a hold ends, as a label.
const (
	released = "released"
	lost     = "lost"
)

// durations go from half a millisecond to about 36 hours: a TTL is 24 at most.
var durations = prometheus.ExponentialBuckets(0.0005, 3, 18)

// shares end at 0.9, which is all that a window ever is of its TTL.
var shares = prometheus.LinearBuckets(0.1, 0.1, 9)

func histogram(name, help string, buckets []float64) prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{Namespace: namespace, Name: name, Help: help, Buckets: buckets})
}

func vector(name, help string, buckets []float64, label string) *prometheus.HistogramVec {
	return prometheus.NewHistogramVec(prometheus.HistogramOpts{Namespace: namespace, Name: name, Help: help, Buckets: buckets}, []string{label})
}

func counter(name, help string) prometheus.Counter {
	return prometheus.NewCounter(prometheus.CounterOpts{Namespace: namespace, Name: name, Help: help})
}

// RecordStale counts err if it is a guard's refusal of a stale token, and returns it
// as it is:
//
//	return m.Refused(guard.Accept(resource, lease.Token()))
//
// A guard of package httpfence answers by itself. It tells its Config.OnStale:
//
//	OnStale: func(err *token.StaleError) { m.Refused(err) },
func (m *Metrics) RecordStale(err error) error {
	if errors.Is(err, token.ErrStale) {
		m.staleWrites.Inc()
	}
	return err
}

// Observe implements coordinator.Observer.
func (m *Metrics) Observe(e coordinator.Event) {
	switch e := e.(type) {
	case *coordinator.StateEvent:
		m.transition(e)
	case *coordinator.LateReleaseEvent:
		if e.Loss != coordinator.LossClosed { // a program that stops when it is told to does that
			m.overruns.Inc()
			m.overrunTimes.WithLabelValues(e.Loss.String()).Observe(e.After.Seconds())
		}
	case *coordinator.CommitEvent:
		m.commits.Observe(e.Duration.Seconds())
		m.applies.Observe(e.ApplyDuration.Seconds())
		m.sizes.Observe(float64(e.Bytes))
		m.retries.Add(float64(e.Attempts - 1))
		if e.Leases > 0 {
			m.renewals.Inc()
		}
	case *coordinator.RenewalEvent:
		if e.Failing && !e.Persistent && e.Leases > 0 { // without one nothing is at stake, as before the first leader
			m.renewFailures.Inc()
		}
	case *coordinator.ExpiryEvent:
		m.expiries.Add(float64(e.Leases))
	case *coordinator.LeaderEvent:
		m.leaderChanges.Inc()
		if m.rises(e.Group, e.Term) {
			m.elections.Inc()
		}
	case *coordinator.DroppedEvent:
		m.dropped.Add(float64(e.Events))
	}
}

// rises notes the term of a group, and reports whether it is a new one.
func (m *Metrics) rises(group int, term uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if term <= m.terms[group] {
		return false
	}
	m.terms[group] = term
	return true
}

func (m *Metrics) transition(t *coordinator.StateEvent) {
	switch t.To {
	case coordinator.StateActive, coordinator.StateFailed:
		m.waits.WithLabelValues(t.Result.String()).Observe(t.Duration.Seconds())
	case coordinator.StateReleasing:
		m.holds.WithLabelValues(released).Observe(t.Duration.Seconds())
		m.remaining.Observe(t.Remaining.Seconds() / t.TTL.Seconds())
	case coordinator.StateLost:
		m.holds.WithLabelValues(lost).Observe(t.Duration.Seconds())
		m.losses.WithLabelValues(t.Loss.String()).Inc()
	case coordinator.StateReleased:
		m.releases.Observe(t.Duration.Seconds())
	}
}

// parts are all that a Metrics counts itself.
func (m *Metrics) parts() []prometheus.Collector {
	return []prometheus.Collector{
		m.waits, m.holds, m.releases, m.remaining, m.overrunTimes, m.commits, m.applies, m.sizes, m.delays, m.losses, m.overruns,
		m.expiries, m.renewals, m.renewFailures, m.staleWrites, m.retries, m.leaderChanges, m.elections, m.dropped,
	}
}

// Describe implements prometheus.Collector.
func (m *Metrics) Describe(to chan<- *prometheus.Desc) {
	for _, part := range m.parts() {
		part.Describe(to)
	}
	for _, d := range statusDescs {
		to <- d
	}
}

// Collect implements prometheus.Collector.
func (m *Metrics) Collect(to chan<- prometheus.Metric) {
	for _, part := range m.parts() {
		part.Collect(to)
	}
	if s := m.watched.Load(); s != nil {
		s.collect(to)
	}
}
