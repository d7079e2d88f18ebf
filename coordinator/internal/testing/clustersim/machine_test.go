package clustersim

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// machine is the clock and the disk of a node, with their faults. It outlives processes.
type machine struct {
	changed  wait.Signal
	wallSkew time.Duration // the error of a healthy wall clock

	mu       sync.Mutex
	faults   machineFaults
	since    time.Time     // when the faults last changed
	reading  clock.Instant // of the clock at that time
	pausedAt clock.Instant // what Now returns during a pause
}

type machineFaults struct {
	// clockRate is the speed of the clock relative to the bubble's. It is at most 1. The
	// history takes Lease.Remaining as a duration on the bubble's clock, so with a faster
	// clock, a correct lease could end before the time that the history has recorded. Slow
	// clocks suffice to test expiry, which depends only on the ratio of the holder's clock to
	// the leader's.
	clockRate  float64
	paused     bool
	writeDelay time.Duration // a log write takes between half of this and all of it
	diskFull   bool
	wallJump   time.Duration // added to the wall clock
	diskLow    bool          // writes succeed, but there is too little space for new requests
	// promotionsBlocked keeps the groups that the node leads from promoting learners.
	promotionsBlocked bool
	// oldBinary makes the next process support only the machine version before the cluster's.
	oldBinary bool
	// certificateExpires, unless zero, is when the certificate that the process can obtain expires.
	certificateExpires time.Time
}

// slowestClockRate makes two clocks differ as much as rates of 0.95 and 1.05 do.
const slowestClockRate = 0.95 / 1.05

func newMachine() *machine {
	return &machine{wallSkew: rand.N(maxWallSkew), since: time.Now(), reading: clock.Instant(time.Hour + rand.N(time.Hour))}
}

func (m *machine) set(change func(*machineFaults)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reading = m.readingLocked()
	m.since = time.Now()
	if !m.faults.paused {
		m.pausedAt = m.reading
	}
	change(&m.faults)
	m.changed.Broadcast()
}

func (m *machine) get() machineFaults {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.faults
}

func (m *machine) readingLocked() clock.Instant {
	return m.reading.Add(time.Duration(float64(time.Since(m.since)) * m.faults.clockRate))
}

// Now implements clock.Clock. Goroutines cannot be stopped, so a pause stops the clock
// instead. None of the process's deadlines arrives until the clock jumps ahead at the end.
func (m *machine) Now() clock.Instant {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.faults.paused {
		return m.pausedAt
	}
	return m.readingLocked()
}

// waitWhile blocks while blocked reports true.
func (m *machine) waitWhile(blocked func(machineFaults) bool) {
	for {
		changed := m.changed.Next()
		if !blocked(m.get()) {
			return
		}
		<-changed
	}
}

// freeBytes implements diskspace.Gauge.
func (m *machine) freeBytes(string) (uint64, error) {
	if m.get().diskFull {
		return 0, nil
	}
	if m.get().diskLow {
		return 200 << 20, nil
	}
	return 1 << 40, nil
}
