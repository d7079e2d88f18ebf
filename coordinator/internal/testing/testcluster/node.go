package testcluster

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// A Node is the clock and the disk of a member or client, with their faults. It outlives its
// processes. The clock and the faults are safe for concurrent use.
type Node struct {
	Disk                   // empty for a client
	WallSkew time.Duration // the error of a healthy wall clock; set it before the first start

	network *Network
	changed wait.Signal

	mu       sync.Mutex
	faults   Faults
	since    clock.Instant // the system's time when the faults last changed
	reading  clock.Instant // of the node's clock at that time
	pausedAt clock.Instant // what Now returns during a pause
}

// Faults are the faults of a node. They apply to its running process and to later ones.
type Faults struct {
	// ClockRate is the speed of the monotonic clock relative to the system's.
	ClockRate float64
	// ClockFrozen stops the monotonic clock. It later resumes from the same reading.
	ClockFrozen bool
	// WallJump is added to the wall clock.
	WallJump time.Duration
	// Paused blocks log writes and stops the monotonic clock, which catches up afterwards.
	Paused bool
	// SchedulingDelay starves the process of CPU time. It is the time that a goroutine spends in
	// Go's run queue, and hooks.Env.Yield takes that long. The other effects follow traces of
	// processes with 100 computing goroutines on two processors, where it was about one second:
	//
	//   - A goroutine that the network wakes waits between half of the delay and all of it. It then
	//     reads all that has arrived.
	//   - A goroutine that a channel or timer wakes usually runs at once, but one time in four it
	//     waits for up to 0.6 of the delay. Only Raft's steps and log writes do so here.
	//
	// An apply has no delay of its own. Dragonboat holds a mutex during it, a snapshot would wait
	// for that mutex, and the clock of a bubble would then never advance.
	SchedulingDelay time.Duration

	// WriteDelay makes each synced write to the log take between half of it and all of it. That
	// includes the write of a new term or vote.
	WriteDelay time.Duration
	// LogBytesPerSecond, unless zero, also delays each write in proportion to the size of its
	// entries.
	LogBytesPerSecond int
	// FreeBytes is the free disk space that the node sees. Writes succeed whatever its value.
	FreeBytes uint64
	// DiskFull blocks writes of log entries, as raftdir.ShortageWaiter does, and overrides
	// FreeBytes.
	DiskFull bool
	// LogStalled blocks all writes to the log.
	LogStalled bool
	// ApplyStalled blocks each replica after it has applied its next entries.
	ApplyStalled bool

	// BlockedStep is a step of membership changes before which the node blocks; see
	// hooks.Env.OnStep.
	BlockedStep string
	// OldBinary makes the next process support only the machine version before its usual one.
	OldBinary bool
	// CertificateExpires, unless zero, is when the certificate that a process can obtain expires.
	CertificateExpires time.Time
}

// NoFaults returns the Faults of a healthy node.
func NoFaults() Faults { return Faults{ClockRate: 1, FreeBytes: 1 << 40} }

// NewNode returns a healthy node that has no process.
func NewNode(network *Network, disk Disk) *Node {
	return &Node{
		Disk:    disk,
		network: network,
		faults:  NoFaults(),
		since:   clock.System{}.Now(),
		reading: clock.Instant(time.Hour),
	}
}

// SetFaults changes the node's faults. change must not call the node's methods.
func (n *Node) SetFaults(change func(*Faults)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := clock.System{}.Now()
	n.reading = n.readingLocked(now)
	n.since = now
	if !n.faults.Paused {
		n.pausedAt = n.reading
	}
	change(&n.faults)
	n.changed.Broadcast()
}

// Faults returns the node's current faults.
func (n *Node) Faults() Faults {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.faults
}

// AdvanceClock moves the monotonic clock forward by d.
func (n *Node) AdvanceClock(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reading = n.reading.Add(d)
}

func (n *Node) readingLocked(now clock.Instant) clock.Instant {
	if n.faults.ClockFrozen {
		return n.reading
	}
	return n.reading.Add(time.Duration(float64(now.Sub(n.since)) * n.faults.ClockRate))
}

// Now implements clock.Clock. Goroutines cannot be stopped, so a pause stops the clock
// instead. None of the process's deadlines arrives until the clock jumps ahead at the end.
func (n *Node) Now() clock.Instant {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.faults.Paused {
		return n.pausedAt
	}
	return n.readingLocked(clock.System{}.Now())
}

// networkWakeupDelay implements memnet.Host.WakeupDelay; see Faults.SchedulingDelay.
func (n *Node) networkWakeupDelay() time.Duration {
	half := n.Faults().SchedulingDelay / 2
	if half == 0 {
		return 0
	}
	return half + rand.N(half)
}

// channelWakeupDelay draws the delay of a goroutine that a channel or timer has woken; see
// Faults.SchedulingDelay.
func (n *Node) channelWakeupDelay() time.Duration {
	const (
		lateProbability = 0.25
		longestPercent  = 60
	)
	longest := n.Faults().SchedulingDelay * longestPercent / 100
	if longest == 0 || rand.Float64() >= lateProbability {
		return 0
	}
	return rand.N(longest)
}

// wall implements hooks.Env.Wall.
func (n *Node) wall() time.Time { return time.Now().Add(n.WallSkew + n.Faults().WallJump) }

// TokenClockOffset takes the clock of a bubble, which starts in 2000, past the origin of token.At.
const TokenClockOffset = 30 * 365 * 24 * time.Hour

// tokenClock implements hooks.Env.TokenClock.
func (n *Node) tokenClock() time.Time {
	if clock.InBubble() {
		return n.wall().Add(TokenClockOffset)
	}
	return n.wall()
}

// freeBytes implements datadir.SpaceGauge.
func (n *Node) freeBytes(string) (uint64, error) {
	faults := n.Faults()
	if faults.DiskFull {
		return 0, nil
	}
	return faults.FreeBytes, nil
}
