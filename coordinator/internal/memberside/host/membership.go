package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/gossip"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/relay"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/statemachine"
)

// administrator answers an administrator's requests, and commits the catalogs that follow from
// them. Only one goroutine at a time may call plan; the other methods are safe for concurrent use.
type administrator struct {
	cfg      *Config
	log      *slog.Logger
	id       *datadir.Identity
	gate     *gossip.Gate
	raft     *raftHandle
	raiser   *counterRaiser
	catalogs *catalogStore
	server   *atomic.Pointer[relay.Server] // nil until the replicas start

	timers catalog.Timers // used only by plan

	checkpoint atomic.Pointer[waitCheckpoint] // nil until the first call of plan
}

// A waitCheckpoint is a value of catalog.Catalog.Waited, and the time at which this process first
// saw it.
type waitCheckpoint struct {
	waited time.Duration
	seen   time.Duration // see raftHandle.sinceBootstrap
}

// Membership implements protocol.Host.
func (a *administrator) Membership() catalog.Status {
	c := a.id.State().Catalog
	if c == nil {
		return catalog.Status{}
	}
	return a.status(c, a.gate.Reports())
}

// status is like c.Status, which calls every member without a report unreachable. It gives the
// actual reason if there is another.
func (a *administrator) status(c *catalog.Catalog, reports catalog.Reports) catalog.Status {
	s := c.Status(a.gate.AddSpares(c, reports), a.waited(c))
	s.Warnings = append(s.Warnings, a.raiser.warnings(c)...)
	s.Outage = a.gate.Outage()
	for i, m := range s.Members {
		if _, reported := reports[m.ID]; reported {
			continue
		}
		s.Members[i].Problem = cmp.Or(a.explainMissingReport(c.Members[i]), m.Problem)
		for j, p := range s.Pending {
			if p.Blocked == m.Problem {
				s.Pending[j].Blocked = s.Members[i].Problem
			}
		}
	}
	return s
}

// explainMissingReport says why m has no report, or returns "" if m is just unreachable.
func (a *administrator) explainMissingReport(m catalog.Member) string {
	r := a.gate.Rejection(m.ID)
	switch {
	case r == nil, r.Code == protocol.CodeAddress: // addresses are reused
		return ""
	case r.Code == protocol.CodeFailed && r.Reason == reasonDiskFull:
		return m.Label() + " cannot start its replicas, because its disk is full: free some space, and they start by themselves"
	case r.Code == protocol.CodeFailed: // one side has stopped
		return ""
	case r.Code == protocol.CodeStorageFailed:
		return fmt.Sprintf("%s has stopped its replicas: %s; repair the disk and restart its process", m.Label(), r.Reason)
	}
	return fmt.Sprintf("%s is unreachable from %s: %s; check its configuration and log", m.Label(), a.cfg.Name, r.Reason)
}

// Admin implements protocol.Host.
func (a *administrator) Admin(ctx context.Context, r protocol.AdminRequest) (result protocol.AdminResult, err error) {
	switch {
	case r.Revoke != nil:
		return changeResult(a.revoke(ctx, *r.Revoke))
	case r.Detached != nil:
		return changeResult(a.changeDetached(ctx, *r.Detached))
	case r.Raise != nil:
		return changeResult(a.raiser.raise(ctx, *r.Raise))
	case r.Change != catalog.Change{}:
		return changeResult(a.change(ctx, r.Change))
	case r.ReadUsage != nil:
		return a.readUsage(ctx, *r.ReadUsage)
	case r.ReadConnections:
		return a.readConnections(), nil
	}
	if !r.Stale {
		if err := a.syncCatalog(ctx); err != nil {
			return result, err
		}
	}
	// Suppose that an operator removes a member, and a spare takes its place. This node dials the
	// spare only then, and has no response for a moment. Without the report that the spare has sent
	// before, the operator would read that the spare is unreachable and the change is blocked.
	reports := a.gate.Untried()
	maps.Copy(reports, refresh(ctx, a.gate, a.cfg, a.gate.Reports()))
	result.Status = a.status(a.catalogs.latest(), reports)
	return result, ctx.Err()
}

// changeResult converts the error of a change into the results of Admin.
func changeResult(err error) (result protocol.AdminResult, _ error) {
	if errors.As(err, &result.Refused) {
		return result, nil
	}
	return result, err
}

// syncCatalog waits until catalogStore.latest includes every version committed before the call.
func (a *administrator) syncCatalog(ctx context.Context) error {
	return a.raft.node().Read(ctx, catalog.StorageGroup, func(*statemachine.Machine) {})
}

// change commits an administrator's request. If another version is committed first, it
// validates the request again.
func (a *administrator) change(ctx context.Context, ch catalog.Change) error {
	if a.cfg.Listen == "" && ch.Size > 1 {
		return catalog.ErrInvalid.Errorf("this node has no network: restart it with Cluster %q, Seeds and TLS", a.cfg.Cluster)
	}
	if err := a.syncCatalog(ctx); err != nil {
		return err
	}
	for ctx.Err() == nil {
		c := a.catalogs.latest()
		next, err := c.Apply(ch)
		if next == c {
			return err
		}
		if err := a.commit(ctx, next); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// revoke commits c in the group of its key.
func (a *administrator) revoke(ctx context.Context, c statemachine.Revoke) error {
	group := protocol.GroupOf(c.Key, len(a.id.State().Catalog.Groups))
	if err := a.raft.node().Commit(ctx, group, c); err != nil {
		return err
	}
	a.log.Warn("lock revoked", "key", c.Key, "token", c.Token, "by", c.By, "reason", c.Reason, "end_delay", c.EndDelay)
	return nil
}

// changeDetached commits r in the group of its key, and reads the outcome.
func (a *administrator) changeDetached(ctx context.Context, r protocol.DetachedChange) error {
	group := protocol.GroupOf(r.Key, len(a.id.State().Catalog.Groups))
	if err := a.raft.node().Commit(ctx, group, r.Command()); err != nil {
		return err
	}
	var outcome error
	if err := a.raft.node().Read(ctx, group, func(m *statemachine.Machine) { outcome = r.Outcome(m) }); err != nil {
		return err
	}
	return outcome
}

// commit makes one attempt to store next. If it returns nil, either next or another
// catalog with that version is committed.
func (a *administrator) commit(ctx context.Context, next *catalog.Catalog) error {
	return a.raft.node().Commit(ctx, catalog.StorageGroup, statemachine.SetCatalog{Version: next.Version, Data: next.Encode()})
}

// plan advances the catalog if this node leads the group that stores it. It asks for a retry while
// it waits for time to pass, because that does not wake the loops.
func (a *administrator) plan(ctx context.Context) (retry bool) {
	c := a.catalogs.latest()
	reports := a.planningReports(c, a.gate.Reports())
	if last := a.checkpoint.Load(); last == nil || last.waited != c.Waited {
		a.checkpoint.Store(&waitCheckpoint{waited: c.Waited, seen: a.raft.sinceBootstrap()})
	}
	times := catalog.Times{Waited: a.waited(c), Unix: time.Now().Unix()}
	times.Held, retry = a.timers.Observe(c, reports, a.raft.sinceBootstrap())
	// Only a leader reports a term.
	if r, _ := a.raft.node().Report(catalog.StorageGroup); r.Term == 0 {
		return false
	}
	if c.Plan(reports, times) == c {
		return retry || c.Wait > 0
	}
	// The reports may be older than c. Suppose that a member reports, then crashes, and the
	// previous leader commits its exchange as c. Planning from the old report would cancel that
	// exchange. So plan again, from reports that are newer than c.
	reports = a.planningReports(c, refresh(ctx, a.gate, a.cfg, a.gate.Reports()))
	if next := c.Plan(reports, times); next != c {
		a.cfg.Env.OnStep("update catalog")
		if err := a.commit(ctx, next); err != nil {
			a.log.Debug("cannot update catalog", "version", next.Version, "cause", err)
		} else {
			a.cfg.Env.AfterStep("update catalog")
		}
	}
	return true
}

// waited returns the value of catalog.Times.Waited: the progress that c records, and the time since
// this process has seen it. The progress was measured before it was committed, so no time counts
// twice.
func (a *administrator) waited(c *catalog.Catalog) time.Duration {
	waited := c.Waited
	if last := a.checkpoint.Load(); last != nil && last.waited == c.Waited {
		waited += a.raft.sinceBootstrap() - last.seen
	}
	// A process announces the yield as it asks, but yields only when its slowest question has been
	// answered. That time has a limit even if the process is starved; see gossip.Gate.makeRound.
	sinceYield := a.gate.SinceYieldHeard() - seeds.MemberTimeout(c.MaxTTL)
	return max(0, min(waited, sinceYield))
}

// planningReports adds the spares and the members whose stores have failed to reports, which it
// returns.
func (a *administrator) planningReports(c *catalog.Catalog, reports catalog.Reports) catalog.Reports {
	for _, m := range c.Members {
		if r := a.gate.Rejection(m.ID); r != nil && r.ByPeer && r.Code == protocol.CodeStorageFailed {
			reports[m.ID] = catalog.Report{Failed: true}
		}
	}
	return a.gate.AddSpares(c, reports)
}

// refresh asks the peers in reports for new reports. Other peers are known to be down, and
// waiting for them would slow down every step of their replacement. It waits for at most half of
// protocol.ResponseTimeout, so that Admin can still respond before the requesting process gives up.
func refresh(ctx context.Context, gate *gossip.Gate, cfg *Config, reports catalog.Reports) catalog.Reports {
	timeout := protocol.ResponseTimeout(cfg.effectiveElectionTimeout()) / 2
	return gate.Refresh(ctx, timeout, func(node catalog.NodeID) bool {
		_, ok := reports[node]
		return ok
	})
}
