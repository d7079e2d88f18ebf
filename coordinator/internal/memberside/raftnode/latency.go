package raftnode

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/statemachine"
)

// Slow reports whether this node is persistently much slower than its peers; see
// leadership.OutlierDetector. Slow never blocks.
func (n *Node) Slow() bool { return n != nil && n.health.isSlow() }

// latencyMonitor drives the node's leadership.OutlierDetector. It measures in intervals of one
// election timeout, in which it finds the longest log write, apply and timer delay. Only a write to
// the log starts an interval, because a slow disk looks healthy while it is idle.
//
// It is used only by pinger.run.
type latencyMonitor struct {
	cfg    Config
	groups groupTable
	engine *engine
	health *health
	writes *writeMonitor

	detector    *leadership.OutlierDetector
	measuring   bool          // an interval is in progress
	intervalEnd time.Time     // of the current or last interval
	scheduling  time.Duration // the longest timer delay of the interval
	nextWrite   time.Time     // the earliest time for causeWrite
}

// idleWriteElections is the time between the empty batches that a slow, idle node proposes to
// measure itself, in election timeouts.
const idleWriteElections = 60

func newLatencyMonitor(n *Node, writes *writeMonitor) *latencyMonitor {
	return &latencyMonitor{
		cfg:      n.cfg,
		groups:   n.groups,
		engine:   n.engine,
		health:   n.health,
		writes:   writes,
		detector: leadership.NewOutlierDetector(n.cfg.ElectionTimeout),
	}
}

// addSample adds this node's sample to a ping, during an interval. At other times it may be
// outdated.
func (l *latencyMonitor) addSample(ping *PingMessage) {
	if l.measuring {
		sample := l.detector.Sample()
		ping.HasSample = true
		ping.Latency = sample.Latency
		ping.Slow = sample.Slow
	}
}

// receive passes a peer's ping to the detector. arrived is on the clock of ping.Echo.
func (l *latencyMonitor) receive(from statemachine.NodeID, ping PingMessage, arrived time.Duration) {
	if ping.HasSample {
		l.detector.Receive(from, leadership.LatencySample{Latency: ping.Latency, Slow: ping.Slow})
	}
	if ping.Echo != 0 {
		l.detector.SetRoundTrip(from, arrived-ping.Echo)
	}
}

// step ends and starts intervals. late is the time since it was due.
func (l *latencyMonitor) step(now time.Time, late time.Duration) {
	if !l.cfg.DetectSlow {
		return
	}
	l.scheduling = max(l.scheduling, late)
	written := l.writes.begun.Swap(false)
	election := l.cfg.ElectionTimeout
	switch {
	case l.measuring && now.Before(l.intervalEnd):
		// The interval continues.
	case l.measuring:
		busy := l.endInterval(now)
		l.measuring = busy || written
		// The next interval is shorter by the overrun of this one. Otherwise a process that is
		// often paused would complete fewer intervals, and the pauses would delay their own
		// detection.
		overrun := min(now.Sub(l.intervalEnd), election/2)
		l.intervalEnd = now.Add(election - overrun)
		l.scheduling = 0
	case written, l.health.isSlow() && len(l.groups.peers()) == 0: // without peers, endInterval resets the detector
		l.measuring = true
		l.intervalEnd = now.Add(election)
		l.scheduling = late
	case (l.health.isSlow() || l.detector.Undecided()) && now.After(l.nextWrite):
		l.nextWrite = now.Add(idleWriteElections * election)
		l.causeWrite()
	}
}

// causeWrite proposes an empty batch, which every replica of the group must write and apply. A node
// that is slow, or whose detector is undecided, needs further intervals even if the cluster is
// idle.
func (l *latencyMonitor) causeWrite() {
	for r := range l.groups.replicas {
		if leader, _ := r.leader.get(); leader.Leader != 0 {
			empty, _ := statemachine.AppendBatch(nil, statemachine.Batch{}) // an empty batch is valid
			l.engine.propose(r.group, empty, l.cfg.timing().requestTimeout(), func(error) {})
			return
		}
	}
}

// endInterval passes the measurements to the detector and updates health.slow. It reports whether a
// log write or an apply is still running.
func (l *latencyMonitor) endInterval(now time.Time) (busy bool) {
	var apply time.Duration
	write, busy := l.writes.takeLongest()
	for r := range l.groups.replicas {
		longest, running := r.applying.TakeLongest()
		apply = max(apply, longest)
		busy = busy || running
	}
	network := l.detector.EndInterval(max(l.scheduling, write, apply))
	if len(l.groups.peers()) == 0 {
		l.detector = leadership.NewOutlierDetector(l.cfg.ElectionTimeout)
	}
	l.nextWrite = now
	if !l.detector.Undecided() {
		l.nextWrite = now.Add(idleWriteElections * l.cfg.ElectionTimeout)
	}

	if sample := l.detector.Sample(); sample.Slow {
		if l.health.slow.Swap(&sample) == nil {
			l.cfg.Logger.Warn("node is much slower than its peers; avoiding leadership",
				"log_write", write, "apply", apply, "scheduling", l.scheduling, "round_trip", network)
			l.cfg.OnChange()
		}
	} else if l.health.slow.Swap(nil) != nil {
		l.cfg.Logger.Info("node is no longer slower than its peers")
		l.cfg.OnChange()
	}
	return busy
}
