package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

var (
	errStarting     = errors.New("waiting for this member's replicas to start")
	errNoPolicies   = errors.New("waiting for a valid policy file; the log says what is wrong with it")
	errStaleCatalog = errors.New("waiting to learn the current membership from the other members")
)

// readiness tells when an incarnation has become a full member whose replicas have caught up; see
// catalog.Catalog.ReadyProblem. A spare is ready when the members can dial it and do not need it.
// The result is then final. Otherwise a burst of writes or a rebalancing could make all members
// unready at once. Only one goroutine at a time may call step.
type readiness struct {
	catalogs *catalogStore
	policies *policyFile
	// restarted is the store with which a member has restarted, or "" if the store is new to the
	// cluster.
	restarted catalog.StoreID

	waiting atomic.Pointer[error] // nil once the member is ready
	// caughtUp holds, for each group, the local voter that has completed a linearizable read.
	caughtUp [catalog.MaxGroups]catalog.ReplicaID
}

func newReadiness(catalogs *catalogStore, policies *policyFile) *readiness {
	r := &readiness{catalogs: catalogs, policies: policies}
	if s := catalogs.id.State(); s.WasAdmitted {
		r.restarted = s.Store
	}
	r.waiting.Store(&errStarting)
	return r
}

// err says what the member waits for, or returns nil if it is ready. It does not block.
func (r *readiness) err() error {
	if err := r.waiting.Load(); err != nil {
		return *err
	}
	return nil
}

// step updates the result of err. It asks for a retry while a voter is behind, because progress
// in Raft does not wake the loops.
func (r *readiness) step(ctx context.Context) (retry bool) {
	if r.err() == nil {
		return false
	}
	s := r.catalogs.id.State()
	behind := r.catchUp(ctx, s.Catalog, s.Store)
	// One copy of the reports serves all checks. A response that arrived after DialProblem must not
	// satisfy IsCurrent.
	reports := r.catalogs.gate.Reports()
	problem := s.Catalog.ReadyProblem(s.Node, s.Store)
	if s.Catalog.IsSpare(s.Node) {
		problem = cmp.Or(r.catalogs.gate.DialProblem(), s.Catalog.SpareProblem(reports))
	} else if problem == "" {
		problem = s.Catalog.VoterProblem(r.restarted, reports)
	}
	var err error
	switch {
	case problem != "":
		err = errors.New(problem)
	case r.policies.State().Rules.Unknown:
		// The running members keep their last valid policies after a bad edit of the file. If a
		// rollout replaced them all, none would serve clients.
		err = errNoPolicies
	case behind > 0:
		err = fmt.Errorf("waiting for this member's replicas to catch up (%d left)", behind)
	case !s.Catalog.IsCurrent(reports) || r.catalogs.latest().Version > s.Catalog.Version:
		err = errStaleCatalog
	default:
		r.waiting.Store(nil)
		r.catalogs.cfg.Env.OnChange()
		r.deleteOldStores()
		return false
	}
	r.waiting.Store(&err)
	return behind > 0
}

// deleteOldStores is called when the member has caught up. A quorum has then committed a catalog
// in which the member has no replica in another store, and no later catalog can give it one.
func (r *readiness) deleteOldStores() {
	deleted, err := r.catalogs.id.DeleteOldStores()
	if err != nil {
		r.catalogs.log.Warn("cannot delete old stores; the next start tries again", "cause", err)
	} else if len(deleted) > 0 {
		r.catalogs.log.Info("deleted old stores", "stores", deleted)
	}
}

// catchUp makes a linearizable read on each voter in store that has not completed one, and returns
// how many of the reads failed.
//
// A read counts only if it begins after the catalog has recorded the promotion. The replica has
// then applied that promotion, and knows that it may vote.
func (r *readiness) catchUp(ctx context.Context, c *catalog.Catalog, store catalog.StoreID) (behind int64) {
	ctx, cancel := context.WithTimeout(ctx, protocol.ResponseTimeout(r.catalogs.cfg.effectiveElectionTimeout()))
	defer cancel()
	node := r.catalogs.raft.node()
	var reads sync.WaitGroup
	var failed atomic.Int64
	for i, g := range c.Groups {
		group := statemachine.GroupID(i + 1)
		replica, _ := g.In(store)
		if !replica.Voter || r.caughtUp[i] == replica.ID {
			continue
		}
		reads.Go(func() {
			local, _ := node.Report(group)
			if local.ID == replica.ID && node.Read(ctx, group, func(*statemachine.Machine) {}) == nil {
				r.caughtUp[i] = replica.ID
			} else {
				failed.Add(1)
			}
		})
	}
	reads.Wait()
	return failed.Load()
}
