package raftnode

import (
	"runtime"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

const (
	// starvedAfter outlasts the effect of a single pause on the scheduling delay. It is well below
	// the ten seconds that a renewal may take with the default TTL.
	starvedAfter = 2 * time.Second
	// recoveredAfter makes a load that comes and goes cause one warning, which an operator can see.
	recoveredAfter = 30 * time.Second
)

// Starved reports whether this process's scheduling delay has recently been long enough to extend
// the election timeout, and also the default one. It never blocks.
func (n *Node) Starved() bool { return n != nil && n.starvation.starved.Load() }

// starvationMonitor implements Node.Starved, and logs its changes. Only pinger.run calls step.
type starvationMonitor struct {
	cfg     Config
	starved atomic.Bool
	differs time.Time // since when the delay has contradicted starved, or zero
}

// step takes the scheduling delay at now into account.
func (m *starvationMonitor) step(now time.Time, delay time.Duration) {
	// A delay that extends only a very short election timeout is no cause for a warning.
	election := max(m.cfg.ElectionTimeout, protocol.DefaultElectionTimeout)
	starved := clock.CommitTime(delay) > election
	switch {
	case starved == m.starved.Load():
		m.differs = time.Time{}
	case m.differs.IsZero():
		m.differs = now
	case starved && now.Sub(m.differs) >= starvedAfter:
		m.cfg.Logger.Warn("process is starved of CPU time: locks are slow, and leases can be lost",
			"scheduling_delay", delay.Round(time.Millisecond), "gomaxprocs", runtime.GOMAXPROCS(0), "fix", catalog.StarvationRemedy)
		m.set(true)
	case !starved && now.Sub(m.differs) >= recoveredAfter:
		m.cfg.Logger.Info("process is no longer starved of CPU time")
		m.set(false)
	}
}

func (m *starvationMonitor) set(starved bool) {
	m.starved.Store(starved)
	m.differs = time.Time{}
	m.cfg.OnChange()
}
