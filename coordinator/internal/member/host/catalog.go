package host

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"reflect"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// loopSpacing is the minimum time between the steps of a loop, per group. A change in one
// group wakes the loops of all, so their total cost would otherwise be quadratic.
const loopSpacing = 250 * time.Microsecond

// loop calls step on a new goroutine: at first, after each change in the state of this
// node or a peer, and periodically while step returns true.
func (h *Host) loop(step func() (retry bool)) {
	h.loops.Go(func() {
		for h.ctx.Err() == nil {
			changed, delay := h.changed.Next(), time.Duration(math.MaxInt64)
			if step() {
				delay = h.cfg.ElectionTimeout / 10
			}
			if c := h.id.State().Catalog; c != nil {
				wait.Sleep(h.ctx, time.Duration(len(c.Groups))*loopSpacing)
			}
			wait.For(h.ctx, changed, delay)
		}
	})
}

// bootstrap returns the configuration with which an empty directory would start a cluster.
func (h *Host) bootstrap(s datadir.State) catalog.Bootstrap {
	b := h.cfg.Bootstrap
	b.Epoch = max(b.Epoch, s.MinEpoch)
	return b
}

// accepts reports whether c should replace the stored catalog, or supersedes it.
func (h *Host) accepts(s datadir.State, c *catalog.Catalog) bool {
	if s.Catalog != nil {
		return c.ID == s.Catalog.ID && c.Version > s.Catalog.Version && len(c.Groups) == len(s.Catalog.Groups) || c.Supersedes(s.Catalog)
	}
	b := h.bootstrap(s)
	return c.Epoch >= b.Epoch && c.ID != b.Recover.From && (c.Bootstrapped() || c.Admits(s.Node, s.Directory))
}

// offer passes a catalog to catalogLoop without waiting for the disk.
func (h *Host) offer(c *catalog.Catalog) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.id.State()
	if h.offered != nil && h.accepts(s, h.offered) {
		s.Catalog = h.offered
	}
	if h.accepts(s, c) {
		h.offered = c
		h.changed.Broadcast()
	}
}

// advanceBootstrap returns the next catalog of a bootstrap, or the reason why there is
// none yet.
func (h *Host) advanceBootstrap(s datadir.State) (*catalog.Catalog, error) {
	if s.Catalog != nil {
		return s.Catalog.Confirm(h.gate.Reports())
	}
	if h.cfg.Join {
		return nil, errors.New("waiting to reach a member of a running cluster")
	}
	b := h.bootstrap(s)
	c, err := b.Propose(h.gate.Reports())
	if first := b.Members[0]; err == nil && first != s.Node {
		return nil, fmt.Errorf("waiting for node %d to bootstrap the cluster", first)
	}
	return c, err
}

// newerCatalog returns a catalog that s.Catalog should advance to, or nil.
func (h *Host) newerCatalog(s datadir.State) *catalog.Catalog {
	h.mu.Lock()
	c := h.offered
	h.mu.Unlock()
	switch {
	case c != nil && h.accepts(s, c):
		return c
	case !s.Catalog.Bootstrapped():
		c, _ = h.advanceBootstrap(s) // memberErr reports the error
		return c
	}
	if c = h.latestCatalog(); c.Version > s.Catalog.Version {
		return c
	}
	return nil
}

// latestCatalog returns the stored catalog, or that of the local replica if it is newer.
func (h *Host) latestCatalog() *catalog.Catalog {
	var applied statemachine.SetCatalog
	_ = h.node().View(catalog.StorageGroup, func(m *statemachine.Machine) { applied = m.Catalog() })
	stored := h.id.State().Catalog
	if applied.Version <= stored.Version {
		return stored
	}
	c, err := catalog.Decode(applied.Data)
	if err != nil {
		h.fail(fmt.Errorf("%w: %w", statemachine.ErrMalformed, err))
		return stored
	}
	return c
}

// updateCatalog stores the newest catalog that is available. Nothing acts on a catalog
// before it is durable, so a restart never revives a deleted replica.
func (h *Host) updateCatalog() error {
	for h.ctx.Err() == nil {
		h.publish()
		old := h.id.State()
		c := h.newerCatalog(old)
		if c == nil {
			return nil
		}
		if c.ProvesRollback(old.Catalog, old.Directory) {
			h.fail(fmt.Errorf("%w: it predates the growth of the cluster from a single member", protocol.ErrRolledBack))
			return nil
		}
		superseded := c.Supersedes(old.Catalog)
		err := h.id.Update(func(s *datadir.State) bool {
			if superseded {
				s.SupersededBy = c.ID
			} else {
				s.SetCatalog(c)
			}
			return true
		})
		if superseded {
			old.SupersededBy = c.ID
			h.fail(errors.Join(h.checkState(old), err))
		} else if err != nil {
			return err
		} else {
			h.logChanges(old, h.id.State())
			h.changed.Broadcast()
		}
	}
	return nil
}

func (h *Host) logChanges(old, s datadir.State) {
	if old.Catalog == nil {
		return
	}
	for _, ch := range s.Catalog.Changes {
		if !slices.Contains(old.Catalog.Changes, ch) {
			h.log.Info("membership change committed", "op", ch.Op, "member", ch.Node, "address", ch.Address, "by", ch.By)
		}
	}
	if !old.Admitted() && s.Admitted() {
		h.log.Info("joined the cluster", "cluster_id", s.Catalog.ID.String())
	}
	if old.Catalog.Wait > s.Catalog.Wait {
		h.log.Info("recovery wait ended; granting locks")
	}
}

// catalogLoop keeps the stored catalog current. It logs each problem that lasts for an
// election timeout.
func (h *Host) catalogLoop() func() bool {
	var problem string
	var since time.Time // zero once the problem has been logged
	return func() bool {
		failed := h.updateCatalog()
		switch err := cmp.Or(failed, h.memberErr(h.id.State())); {
		case err == nil:
			problem, since = "", time.Time{}
		case err.Error() != problem:
			problem, since = err.Error(), time.Now()
		case !since.IsZero() && time.Since(since) >= max(h.cfg.ElectionTimeout, time.Second):
			since = time.Time{}
			level := slog.LevelInfo // waiting is part of a normal bootstrap, join or removal
			if failed != nil || h.needsRepair(h.id.State()) {
				level = slog.LevelWarn
			}
			h.log.Log(h.ctx, level, "node is not an active member", "cause", err)
		}
		return failed != nil || !since.IsZero()
	}
}

// needsRepair reports whether an inactive node waits for a recovery or for ReplaceMember.
func (h *Host) needsRepair(s datadir.State) bool {
	if !s.Catalog.Bootstrapped() {
		return h.cfg.Bootstrap.Recover.From != 0
	}
	m, _ := s.Catalog.Member(s.Node)
	return m.Directory != "" && !m.Replacing
}

// memberErr explains why the node cannot run replicas, or returns nil.
func (h *Host) memberErr(s datadir.State) error {
	const notMember = catalog.ErrNotMember
	switch m, listed := s.Catalog.Member(s.Node); {
	case s.Retired != nil && h.cfg.Bootstrap.Recover.From == 0:
		return notMember.Errorf("this data directory has left cluster %v for a recovery: set Config.Recover to finish it; "+
			"to rejoin that cluster instead, empty the directory and %s", s.Retired.Catalog.ID, catalog.ReplaceAdvice(s.Node))
	case !s.Catalog.Bootstrapped():
		_, err := h.advanceBootstrap(s)
		return notMember.Errorf("no running cluster yet: %v", cmp.Or(err, errors.New("bootstrapping")))
	case s.Admitted():
		return nil
	case s.Bound:
		return fmt.Errorf("%w: data directory %s no longer belongs to node %d: to rejoin, empty it", protocol.ErrRemoved, h.cfg.Dir, s.Node)
	case !listed || m.Leaving:
		return notMember.Errorf("run `palisadectl member add %d %s` or call AddMember", s.Node, h.cfg.Peers[s.Node])
	case m.Directory == "" || m.Replacing:
		return notMember.Errorf("waiting for the cluster to accept this data directory; see `palisadectl status`")
	case m.Directory == s.RolledBack:
		return fmt.Errorf("%w: %w: %s", notMember, protocol.ErrRolledBack, s.Catalog.RepairAdvice(s.Node, h.gate.Reports()))
	}
	return notMember.Errorf("node %d has an empty data directory: if the previous one is lost, %s", s.Node, s.Catalog.RepairAdvice(s.Node, h.gate.Reports()))
}

// replicaLoop starts and deletes replicas as the catalog changes.
func (h *Host) replicaLoop() func() bool {
	var applied *catalog.Catalog
	return func() bool {
		c := h.id.State().Catalog
		if c.Bootstrapped() && c != applied {
			applied = c
			if err := h.updateReplicas(c); err != nil {
				h.fail(err)
			}
		}
		return false
	}
}

func (h *Host) updateReplicas(c *catalog.Catalog) error {
	if err := h.checkMachineVersion(c); err != nil {
		return err
	}
	if h.node() == nil {
		return h.startRaft(c)
	}
	if err := h.node().Update(c); err != nil {
		return err
	}
	return h.recordStarted(c)
}

// recordStarted notes that the local replicas in c have a log, so that its loss can be
// detected.
func (h *Host) recordStarted(c *catalog.Catalog) error {
	defer h.changed.Broadcast()
	change := func(s *datadir.State) bool {
		before := s.Started
		for _, g := range c.Groups {
			if r, ok := g.In(s.Directory); ok {
				s.Started = max(s.Started, r.ID.Version()+1)
			}
		}
		return s.Started > before
	}
	return h.shortage.Do(func() error { return h.id.Update(change) }) // each attempt writes a new file
}

// publish passes the node's state to its peers, its router and its clients.
func (h *Host) publish() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.gate.Publish(h.report())
	if server := h.relay.Load(); server != nil {
		if cluster := h.describe(h.id.State().Catalog); !reflect.DeepEqual(cluster, h.cluster) {
			h.cluster = cluster
			h.listener.SetCluster(cluster)
			server.SetCluster(cluster)
		}
		if s := h.id.State(); s.Bound && !s.Admitted() {
			server.Stop() // peers keep one connection per node ID, which another process may now have
		}
	}
}

// report describes this node. The caller holds h.mu once the loops have started.
func (h *Host) report() catalog.Report {
	s, slow := h.id.State(), h.node().Slow()
	r := catalog.Report{
		Address: h.cfg.Peers[s.Node], Directory: s.Directory, Bound: s.Bound, ElectionTimeout: h.cfg.ElectionTimeout,
		MachineVersion: h.cfg.Env.MachineVersion, Draining: h.draining.Load() || h.Accepting() != nil || slow, Slow: slow,
	}
	if s.Catalog == nil {
		b := h.bootstrap(s)
		r.Epoch = b.Epoch
		if !h.cfg.Join {
			r.Bootstrap, r.Retired = &b, s.Retired
		}
		return r
	}
	r.Cluster, r.Version, r.Epoch = s.Catalog.ID, s.Catalog.Version, s.Catalog.Epoch
	r.Replicas = map[statemachine.GroupID]catalog.ReplicaReport{}
	for i := range s.Catalog.Groups {
		group := statemachine.GroupID(i + 1)
		// A leader adds a replica only after it is reported, and thus after recordStarted.
		if replica, ok := h.node().Report(group); ok && replica.ID.Version() < s.Started {
			if p := h.progress[group]; p.ID == replica.ID {
				replica.CaughtUp, replica.Membership = p.CaughtUp, p.Membership
			}
			r.Replicas[group] = replica
		}
	}
	return r
}

// describe returns the part of c that routers need.
func (h *Host) describe(c *catalog.Catalog) protocol.Cluster {
	cluster := protocol.Cluster{
		ID: c.ID, Epoch: c.Epoch, Groups: len(c.Groups), ElectionTimeout: h.cfg.ElectionTimeout, MaxTTL: c.MaxTTL,
		Version: c.Version, Recovering: c.Wait > 0, Members: map[statemachine.NodeID]string{}, Directories: map[statemachine.NodeID]string{},
	}
	for _, m := range c.Members {
		if address, _ := h.gate.Resolve(m.ID); m.Directory != "" {
			cluster.Directories[m.ID] = string(m.Directory)
			cluster.Members[m.ID] = cmp.Or(address, h.cfg.Peers[m.ID], m.Address)
		}
	}
	own := h.id.State().Directory
	for _, g := range c.Groups {
		var p protocol.Placement
		for _, r := range g.Replicas {
			if node := r.ID.Node(); r.Stable() && (node != h.cfg.Node || r.Directory == own) {
				p.Stable = append(p.Stable, node)
			} else {
				p.Changing = append(p.Changing, node)
			}
		}
		cluster.Placement = append(cluster.Placement, p)
	}
	return cluster
}
