package host

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// Membership implements protocol.Host.
func (h *Host) Membership() catalog.Status {
	c := h.id.State().Catalog
	if c == nil {
		return catalog.Status{}
	}
	return h.status(c, h.gate.Reports())
}

// status is like c.Status, but explains why a running member has no report.
func (h *Host) status(c *catalog.Catalog, reports catalog.Reports) catalog.Status {
	s := c.Status(reports, h.sinceBootstrap())
	for i, m := range s.Members {
		r := h.gate.Rejection(m.ID)
		if _, reported := reports[m.ID]; reported || r == nil || r.Code == protocol.CodeFailed {
			continue
		}
		s.Members[i].Problem = fmt.Sprintf("node %d is unreachable from node %d: %s; check its configuration and log", m.ID, h.cfg.Node, r.Reason)
		for j, p := range s.Pending {
			if p.Blocked == m.Problem {
				s.Pending[j].Blocked = s.Members[i].Problem
			}
		}
	}
	return s
}

// sinceBootstrap returns a lower bound on the time since every survivor of the previous
// cluster retired. A restart resets it.
func (h *Host) sinceBootstrap() time.Duration {
	if h.node() == nil {
		return 0
	}
	return h.cfg.Env.Clock.Now().Sub(h.raftTime)
}

// refresh asks the peers in reports for new ones. Other peers are known to be down, and
// waiting for them would slow down every step of their replacement.
func (h *Host) refresh(ctx context.Context, reports catalog.Reports) catalog.Reports {
	return h.gate.Probe(ctx, protocol.ResponseTimeout(h.cfg.ElectionTimeout)/2, func(node catalog.NodeID) bool {
		_, ok := reports[node]
		return ok
	})
}

// Admin implements protocol.Host.
func (h *Host) Admin(ctx context.Context, r protocol.AdminRequest) (result protocol.AdminResult, err error) {
	if r.Revoke != nil || r.Change != (catalog.Change{}) {
		if r.Revoke != nil {
			err = h.revoke(ctx, *r.Revoke)
		} else {
			err = h.change(ctx, r.Change)
		}
		if errors.As(err, &result.Refused) {
			err = nil
		}
		return result, err
	}
	if !r.Stale {
		if err := h.syncCatalog(ctx); err != nil {
			return result, err
		}
	}
	reports := h.refresh(ctx, h.gate.Reports())
	result.Status = h.status(h.latestCatalog(), reports)
	return result, ctx.Err()
}

// syncCatalog waits until latestCatalog includes every version committed before the call.
func (h *Host) syncCatalog(ctx context.Context) error {
	return h.node().Read(ctx, catalog.StorageGroup, func(*statemachine.Machine) {})
}

// change commits an administrator's request. If another version is committed first, it
// validates the request again.
func (h *Host) change(ctx context.Context, ch catalog.Change) error {
	if h.cfg.Listen == "" && ch.Op == catalog.OpAdd {
		return catalog.ErrInvalid.Errorf("this node has no network: restart it with Cluster %q, Peers and TLS", h.cfg.Cluster)
	}
	if err := h.syncCatalog(ctx); err != nil {
		return err
	}
	reports := h.gate.Probe(ctx, protocol.ResponseTimeout(h.cfg.ElectionTimeout), func(catalog.NodeID) bool { return true })
	for ctx.Err() == nil {
		c := h.latestCatalog()
		next, err := c.Apply(ch, reports)
		if next == c {
			return err
		}
		if err := h.commit(ctx, next); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// commit makes one attempt to store next. If it returns nil, either next or another
// catalog with that version is committed.
func (h *Host) commit(ctx context.Context, next *catalog.Catalog) error {
	return h.node().Commit(ctx, catalog.StorageGroup, statemachine.SetCatalog{Version: next.Version, Data: next.Encode()})
}

// plan advances the catalog if this node leads the group that stores it.
func (h *Host) plan() (retry bool) {
	if r, _ := h.node().Report(catalog.StorageGroup); r.Term == 0 {
		return false
	}
	c, reports := h.latestCatalog(), h.gate.Reports()
	if c.Plan(reports, h.sinceBootstrap()) == c {
		return c.Wait > 0
	}
	// A report from before c could describe a directory that has since been lost.
	if next := c.Plan(h.refresh(h.ctx, reports), h.sinceBootstrap()); next != c {
		h.cfg.Env.OnStep("update catalog")
		if err := h.commit(h.ctx, next); err != nil {
			h.log.Debug("cannot update catalog", "version", next.Version, "cause", err)
		} else {
			h.cfg.Env.AfterStep("update catalog")
		}
	}
	return true
}

// reconciler performs the local replica's part in the changes of one group.
type reconciler struct {
	*Host
	group statemachine.GroupID
}

func (r *reconciler) step() (retry bool) {
	s := r.id.State()
	g := s.Catalog.Groups[r.group-1]
	assigned, _ := g.In(s.Directory)
	switch local, running := r.node().Report(r.group); {
	case !running || local.ID != assigned.ID:
	case local.Term != 0 && !g.Stable():
		r.reconfigure(g, local.ID)
		return true
	case local.Term != 0:
		retry = r.upgrade(s.Catalog.MachineVersion)
	case !assigned.Voter && !assigned.Leaving:
		r.setProgress(catalog.ReplicaReport{ID: local.ID, CaughtUp: r.caughtUp()})
		r.throttle()
		return true
	}
	r.setProgress(catalog.ReplicaReport{})
	return retry
}

// maxPolls is how many times per election timeout the waiting groups together may poll.
const maxPolls = 200

// throttle delays the next poll. Progress in any group wakes every reconciler, so hundreds
// of changing groups would otherwise flood the members with linearizable reads.
func (r *reconciler) throttle() {
	var delay time.Duration
	for _, g := range r.id.State().Catalog.Groups {
		if !g.Stable() {
			delay += r.cfg.ElectionTimeout / maxPolls
		}
	}
	wait.Sleep(r.ctx, delay)
}

func (r *reconciler) setProgress(p catalog.ReplicaReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !reflect.DeepEqual(r.progress[r.group], p) {
		r.progress[r.group] = p
		r.changed.Broadcast()
	}
}

// caughtUp reports whether the local replica completes three linearizable reads in a
// row, each within an election timeout.
func (r *reconciler) caughtUp() bool {
	for range 3 {
		ctx, cancel := context.WithTimeout(r.ctx, r.cfg.ElectionTimeout)
		err := r.node().Read(ctx, r.group, func(*statemachine.Machine) {})
		if cancel(); err != nil {
			return false
		}
	}
	return true
}

// reconfigure reports the group's Raft membership and takes the next step, if any.
func (r *reconciler) reconfigure(g catalog.Group, leader catalog.ReplicaID) {
	m, err := r.node().Membership(r.ctx, r.group)
	if err != nil {
		return
	}
	m.Removed = slices.DeleteFunc(m.Removed, func(id catalog.ReplicaID) bool {
		return !slices.ContainsFunc(g.Replicas, func(r catalog.Replica) bool { return r.ID == id })
	})
	r.setProgress(catalog.ReplicaReport{ID: leader, Membership: m})

	reports := r.gate.Reports()
	if g.Next(r.group, leader, m, reports).Action == "" {
		r.throttle()
		return
	}
	maps.DeleteFunc(reports, func(_ catalog.NodeID, report catalog.Report) bool { return report.Replicas[r.group].ID == 0 })
	step := g.Next(r.group, leader, m, r.refresh(r.ctx, reports))
	if step.Action == "" {
		return
	}
	r.cfg.Env.OnStep(string(step.Action))
	if err := r.node().Reconfigure(r.ctx, r.group, step, m.Index); err != nil {
		r.log.Debug("cannot reconfigure group", "group", r.group, "step", step.Action, "member", step.Replica.Node(), "cause", err)
		if step.Action == catalog.StepDown {
			wait.Sleep(r.ctx, r.cfg.ElectionTimeout) // each attempt can pause the group
		}
		return
	}
	r.cfg.Env.AfterStep(string(step.Action))
	r.log.Info("reconfigured group", "group", r.group, "step", step.Action, "member", step.Replica.Node())
	r.changed.Broadcast()
}

// upgrade raises the group's machine version to the one that all members support.
func (r *reconciler) upgrade(version statemachine.Version) (retry bool) {
	behind := false
	_ = r.node().View(r.group, func(m *statemachine.Machine) { behind = m.Meta().Version < version })
	return behind && r.node().Commit(r.ctx, r.group, statemachine.Upgrade{Version: version}) != nil
}

// balanceElections is the time between checks of the leader balance, in election timeouts.
const balanceElections = 3

// balanceLeaders gives away one leadership at a time while this node has too many. It
// ignores an imbalance until a second check confirms it.
func (h *Host) balanceLeaders() {
	confirmed, interval := false, balanceElections*h.cfg.ElectionTimeout
	// Jitter keeps members from choosing the same target at the same time.
	for wait.Sleep(h.ctx, interval+rand.N(interval/2)) {
		t := h.id.State().Catalog.BalanceLeaders(h.cfg.Node, h.gate.Reports())
		if t.Group != 0 && confirmed {
			h.node().StepDown(h.ctx, t.Group, t.To)
			if r, _ := h.node().Report(t.Group); r.Term != 0 {
				wait.Sleep(h.ctx, 10*interval) // a failed attempt can pause the group
			}
		}
		confirmed = t.Group != 0
	}
}
