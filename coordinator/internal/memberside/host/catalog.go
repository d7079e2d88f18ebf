package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/gossip"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// accepts reports whether the node should act on c, a catalog from a peer.
//
// A node that has a catalog accepts a later version of it.
//
// A store that has never been admitted also accepts an earlier version that admits it. Its own
// catalog may come from a discarded copy, which has committed versions together with other copies.
//
// A node without a catalog accepts any that gossip.Gate passes on.
func accepts(s datadir.State, c *catalog.Catalog) bool {
	if s.Catalog == nil {
		return true
	}
	sameCluster := c.ID == s.Catalog.ID && len(c.Groups) == len(s.Catalog.Groups)
	admits := !s.WasAdmitted && !s.Admitted() && c.Admits(s.Node, s.Store)
	return sameCluster && (c.Version > s.Catalog.Version || admits)
}

// catalogInbox holds the best catalog that peers have sent, for the catalogStore to store. One
// catalog is better than another if accepts would replace the other with it. A
// catalogInbox is safe for concurrent use.
type catalogInbox struct {
	id      *datadir.Identity
	changed *wait.Signal

	mu      sync.Mutex
	offered *catalog.Catalog
}

// offer keeps c if it is better than the stored catalog and all earlier offers. It does not
// wait for the disk.
func (in *catalogInbox) offer(c *catalog.Catalog) {
	in.mu.Lock()
	defer in.mu.Unlock()
	s := in.id.State()
	if in.offered != nil && accepts(s, in.offered) {
		s.Catalog = in.offered
	}
	if accepts(s, c) {
		in.offered = c
		in.changed.Broadcast()
	}
}

// best returns the best catalog so far, or nil.
func (in *catalogInbox) best() *catalog.Catalog {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.offered
}

// catalogStore keeps the catalog in the identity file current, and tells from it whether the
// node is a member. It takes new catalogs from peers, from the bootstrap and from the local
// replica of catalog.StorageGroup. Only one goroutine at a time may call update or step; the
// other methods are safe for concurrent use.
type catalogStore struct {
	cfg     *Config
	log     *slog.Logger
	id      *datadir.Identity
	inbox   *catalogInbox
	gate    *gossip.Gate
	raft    *raftHandle
	changed *wait.Signal
	publish func()      // see publisher.publish
	fail    func(error) // see incarnation.fail

	discard       func(mark func(*datadir.State)) // see incarnation.discard
	stopSoleVoter func(error)                     // see incarnation.stopSoleVoter
}

// newer returns a catalog that s.Catalog should advance to, or nil.
func (cs *catalogStore) newer(ctx context.Context, s datadir.State) *catalog.Catalog {
	c := cs.inbox.best()
	switch {
	case c != nil && accepts(s, c):
		return c
	case s.Catalog == nil && len(cs.cfg.Seeds) == 0:
		// A node without a network is the only process in its round, and needs no promise.
		c, _ = cs.gate.SeedsClient().Round(ctx, seeds.Question{}).Propose(s.Node) // fails only if the node is stopping
		return c
	case s.Catalog == nil:
		return nil
	}
	c = cs.latest()
	if c.Version > s.Catalog.Version {
		return c
	}
	return nil
}

// latest returns the stored catalog, or that of the local replica if it is newer.
func (cs *catalogStore) latest() *catalog.Catalog {
	var applied statemachine.SetCatalog
	_ = cs.raft.node().View(catalog.StorageGroup, func(m *statemachine.Machine) { applied = m.Catalog() })
	stored := cs.id.State().Catalog
	if applied.Version <= stored.Version {
		return stored
	}
	c, err := catalog.Decode(applied.Data)
	if err != nil {
		cs.fail(fmt.Errorf("%w: %w", statemachine.ErrMalformed, err))
		return stored
	}
	return c
}

// update stores the newest catalog that is available.
//
// Replicas are started and deleted only according to the stored catalog. Suppose instead that a
// node deleted a replica because of a catalog in memory, and then crashed. After the restart,
// its older catalog would still list the replica, which would start again without its log and
// its votes.
func (cs *catalogStore) update(ctx context.Context) error {
	for ctx.Err() == nil {
		// Publish at the start of each round, so that every catalog that was stored is reported to
		// the peers, and so that newer sees the current report of this node.
		cs.publish()
		old := cs.id.State()
		if old.Removed() {
			cs.discard(func(s *datadir.State) { s.Discard = datadir.Removed })
			return nil
		}
		c := cs.newer(ctx, old)
		if c == nil {
			return nil
		}
		if c.ProvesRollback(old.Catalog, old.Store) {
			cs.stopSoleVoter(fmt.Errorf("%w: it predates the growth of the cluster from a single member", protocol.ErrRolledBack))
			return nil
		}
		err := cs.id.Update(func(s *datadir.State) bool {
			s.SetCatalog(c)
			return true
		})
		if err != nil {
			return err
		}
		cs.logChanges(old, cs.id.State())
		cs.changed.Broadcast()
	}
	return nil
}

func (cs *catalogStore) logChanges(old, s datadir.State) {
	if old.Catalog == nil {
		return
	}
	for _, ch := range s.Catalog.Changes {
		if !old.Catalog.Includes(ch) {
			log := cs.log
			if ch.Node != 0 {
				log = log.With("member", old.Catalog.Label(ch.Node))
			}
			log.Info("membership change committed", "op", ch.Op, "size", s.Catalog.Size, "by", ch.By)
		}
	}
	for _, r := range s.Catalog.AutoRepair.Recent {
		switch {
		case r.Version <= old.Catalog.Version:
		case r.Kind == catalog.RepairHandover:
			cs.log.Info("handover committed", "reason", r.Reason)
		default:
			cs.log.Warn("automatic repair committed", "action", r.Kind, "reason", r.Reason)
		}
	}
	if !old.Admitted() && s.Admitted() {
		cs.log.Info("joined the cluster", "cluster_id", s.Catalog.ID.String())
	}
	if old.Catalog.Wait > s.Catalog.Wait {
		cs.log.Info("the wait has ended; granting locks")
	}
}

// step updates the stored catalog. It retries after a shortage; any other error stops the replicas.
func (cs *catalogStore) step(ctx context.Context) (retry bool) { return cs.update(ctx) != nil }

// incompleteAdvice covers the ordinary reasons why an address is silent in a first deployment.
const incompleteAdvice = "start each process; if it runs, check any firewall, and that its Listen has the right port and no loopback address; " +
	"if only some addresses of a name work, put those in Seeds"

// memberErr explains why the node is neither a member nor a spare, or returns nil.
func (cs *catalogStore) memberErr(s datadir.State) error {
	const notMember = catalog.ErrNotMember
	switch {
	case s.Catalog == nil:
		problem := cs.gate.BootstrapProblem()
		if errors.Is(problem, catalog.ErrIncomplete) {
			problem = fmt.Errorf("%w: %s", problem, incompleteAdvice)
		}
		return notMember.Errorf("no running cluster yet: %v", problem)
	case s.Admitted(), s.Catalog.IsSpare(s.Node):
		return nil
	}
	advice := s.Catalog.RepairAdvice(s.Node, cs.gate.Reports())
	switch s.Discarded {
	case datadir.Corrupt:
		return fmt.Errorf("%w: %w: %s", notMember, datadir.ErrCorrupt, advice)
	case datadir.RolledBack:
		return fmt.Errorf("%w: %w: %s", notMember, protocol.ErrRolledBack, advice)
	}
	return notMember.Errorf("the cluster lists this node with another store: %s", advice)
}
