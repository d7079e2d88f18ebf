package clock

import (
	"sync"
	"time"
)

// This file measures how long the goroutines of this process wait for a CPU, and derives the
// effective election timeout from that.
//
// A goroutine that the network wakes joins the end of Go's run queue. If the application has 100
// goroutines that compute on two processors, it waits there for about a second. A goroutine that a
// timer wakes usually runs at once. So messages become slow, and timeouts do not:
//
//  1. The application is equally busy in all members. Each message waits a second to be read.
//  2. The leader's election timeout of one second passes without a response, so it steps down.
//  3. A candidate needs two seconds to get a vote, and starts anew before that.
//  4. The group drops all proposals meanwhile. Leases end. With a stable leader they would survive,
//     because a commit takes four seconds, and a renewal may take almost ten.
//
// The rule against this is that an election timeout lasts at least delaysPerCommit scheduling
// delays. It applies to the timeouts after which a leader is replaced, or a request is repeated or
// given up. Safety does not depend on it: it never applies to the deadline of a lease, and the
// rounds for which a second cluster waits have an upper limit (see gossip.Gate.makeRound). Nor does
// it raise the bound on the duration of Close.

const (
	// delaysPerCommit covers a commit on a follower, which takes four messages and a sync.
	delaysPerCommit = 5
	// SaturationDelay is the longest that Go lets one goroutine compute. A longer scheduling delay
	// shows that goroutines queue for the processors.
	SaturationDelay = 20 * time.Millisecond
	// MaxSchedulingDelay limits a measurement, which may include a pause of the whole process.
	MaxSchedulingDelay = 10 * time.Second

	// sampleInterval is the shortest time between the starts of two measurements.
	sampleInterval = 90 * time.Millisecond
	// sampleLifetime is the time for which the estimate is valid without another measurement.
	sampleLifetime = 5 * time.Second
	// A measurement lowers the estimate by at most 1/decayDivisor, because the wait varies from
	// one turn in the run queue to the next.
	decayDivisor = 4
)

// A SchedulingMonitor estimates the scheduling delay of this process. It has no timer, and measures
// only while its methods are called, so it costs an idle client nothing.
//
// It is safe for concurrent use, and never blocks. A nil SchedulingMonitor reports no delay.
type SchedulingMonitor struct {
	yield func()

	mu           sync.Mutex
	measuring    bool
	began, ended time.Time // of the latest measurement to begin, and to end
	estimate     time.Duration
	peerDelay    time.Duration
	peerExpires  time.Time // when peerDelay stops counting
}

// NewSchedulingMonitor returns a monitor that measures the duration of yield. That is
// runtime.Gosched, which waits in the same queue as a goroutine that the network has woken.
func NewSchedulingMonitor(yield func()) *SchedulingMonitor {
	return &SchedulingMonitor{yield: yield}
}

// Delay returns how long a goroutine of this process has recently waited for a CPU. A measurement
// counts while it is in progress, so the result rises as soon as a load begins.
func (m *SchedulingMonitor) Delay() time.Duration {
	if m == nil {
		return 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.measuring {
		return max(m.estimate, min(now.Sub(m.began), MaxSchedulingDelay))
	}
	if now.Sub(m.ended) > sampleLifetime {
		m.estimate = 0
	}
	if now.Sub(m.began) >= sampleInterval {
		m.measuring = true
		m.began = now
		go m.measure()
	}
	return m.estimate
}

// Saturated reports whether Delay exceeds SaturationDelay.
func (m *SchedulingMonitor) Saturated() bool { return m.Delay() > SaturationDelay }

func (m *SchedulingMonitor) measure() {
	m.yield()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.measuring = false
	m.ended = time.Now()
	sample := min(m.ended.Sub(m.began), MaxSchedulingDelay)
	m.estimate = max(sample, m.estimate-m.estimate/decayDivisor)
}

// SetPeerDelay records the scheduling delay of the members that this process needs for a quorum. A
// member learns that from pings, and a client or a spare from responses. It counts for a few times
// its length, so a client does not remain patient with members that have died.
func (m *SchedulingMonitor) SetPeerDelay(delay time.Duration) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.peerDelay = min(max(delay, 0), MaxSchedulingDelay)
	m.peerExpires = time.Now().Add(sampleLifetime + CommitTime(m.peerDelay))
}

// PeerDelay returns the last argument of SetPeerDelay, or 0 if that no longer counts.
func (m *SchedulingMonitor) PeerDelay() time.Duration {
	if m == nil {
		return 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Now().After(m.peerExpires) {
		return 0
	}
	return m.peerDelay
}

// QuorumDelay returns the longer of Delay and PeerDelay.
func (m *SchedulingMonitor) QuorumDelay() time.Duration { return max(m.Delay(), m.PeerDelay()) }

// ElectionTimeout returns the effective election timeout of this process.
func (m *SchedulingMonitor) ElectionTimeout(configured time.Duration) time.Duration {
	return max(configured, CommitTime(m.QuorumDelay()))
}

// CommitTime returns how long a commit can take if all members have the given scheduling delay.
func CommitTime(delay time.Duration) time.Duration { return delaysPerCommit * delay }
