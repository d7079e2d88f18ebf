package host

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
)

// checksPerRecord is the number of checks after which a lasting warning is logged again.
const checksPerRecord = 30

// riskMonitor checks whether the cluster could recover, and logs the warnings of its status. Only
// one goroutine at a time may call step.
type riskMonitor struct {
	admin    *administrator
	reporter *reporter

	checked  time.Time // when the last check began, or else when Raft started
	recovery catalog.RecoveryCheck
	seen     map[catalog.Warning]int // the consecutive checks that have found each warning of the last one
}

// step makes a check if one is due, and returns the time until the next.
func (m *riskMonitor) step(ctx context.Context) time.Duration {
	if time.Since(m.checked) >= catalog.CheckInterval {
		m.checked = time.Now()
		m.check(ctx)
	}
	return catalog.CheckInterval - time.Since(m.checked)
}

func (m *riskMonitor) check(ctx context.Context) {
	a := m.admin
	if len(a.cfg.Seeds) == 0 || !a.id.State().Catalog.ChecksRecovery(a.cfg.Node, a.gate.Reports()) {
		m.recovery = catalog.RecoveryCheck{}
		m.seen = nil
		m.reporter.setRecoveryWarnings(nil)
		return
	}
	client := a.gate.SeedsClient()
	client.OnLookup = nil // a slow lookup must not replace a newer one of the gate's
	round := client.Round(ctx, seeds.Question{})
	if ctx.Err() != nil {
		return
	}
	m.reporter.setRecoveryWarnings(m.recovery.Observe(round))
	a.catalogs.publish()
	m.logWarnings(a.Membership().Warnings)
}

// logWarnings logs a warning at the second check in a row that finds it. One check is not enough,
// because a rollout can put two members into one zone for a moment.
func (m *riskMonitor) logWarnings(warnings []catalog.Warning) {
	previous := m.seen
	m.seen = map[catalog.Warning]int{}
	for _, warning := range warnings {
		if warning.Kind == catalog.WarnSecondCluster {
			continue // the gate that finds the other cluster logs it at once
		}
		m.seen[warning] = previous[warning] + 1
		if previous[warning]%checksPerRecord == 1 {
			m.admin.log.Warn("the cluster is at risk", warning.LogAttrs()...)
		}
	}
}
