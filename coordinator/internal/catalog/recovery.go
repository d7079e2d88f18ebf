package catalog

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol/hostport"
)

// MaxTTL is the highest value of Settings.MaxTTL.
const MaxTTL = 24 * time.Hour

// maxWait is the highest value of Recovery.Wait. It exceeds the safe wait for any MaxTTL.
const maxWait = 2 * MaxTTL

// Recovery is a plan to replace a cluster with a new, empty one that has a higher generation.
//
// [Survey.Plan] computes it from the states of the nodes. Each of its Members then prepares it,
// which changes nothing, and commits it, which makes the node leave the old cluster for good.
// Before either step, the node takes a Survey of its own and calls [Recovery.CheckPrepare] or
// [Recovery.CheckCommit]. Once all have committed, [Recovery.Propose] follows. The new cluster
// grants nothing until the leases of the old one have ended; see Catalog.Wait.
//
// The checks of the nodes protect against mistakes, and can be outdated by the time that a node
// acts. The wait does not depend on them: it is derived again in the bootstrap, from the last
// catalogs that the nodes had.
type Recovery struct {
	Settings `cbor:"1,keyasint,omitzero"`
	Groups   int `cbor:"2,keyasint,omitzero"`
	// Members take part in the recovery, each with the store that it had when the plan was
	// made. They are sorted by ID.
	Members []Member `cbor:"3,keyasint,omitzero"`
	// Lost lists the old members whose stores, as the operator declares, will not run again.
	Lost []NodeID `cbor:"5,keyasint,omitzero"`
	// Wait is the minimum of Catalog.Wait.
	Wait time.Duration `cbor:"6,keyasint,omitzero"`
	// HoldersStopped declares that nobody relies on an old lease, so that Wait may be zero.
	HoldersStopped bool `cbor:"7,keyasint,omitzero"`
	// Force allows the recovery although every group has a quorum and no setting changes, or
	// although no node knows of a cluster.
	Force bool `cbor:"8,keyasint,omitzero"`
}

// RecoveryID identifies a Recovery by its content.
type RecoveryID uint64

// ID returns the ID of r, which is zero only if r is nil.
func (r *Recovery) ID() RecoveryID {
	if r == nil {
		return 0
	}
	data, _ := json.Marshal(r) // every field can be encoded
	sum := sha256.Sum256(data)
	return RecoveryID(max(1, binary.BigEndian.Uint64(sum[:])))
}

// Member returns the node with the given ID if it takes part. A nil Recovery has none.
func (r *Recovery) Member(id NodeID) (Member, bool) {
	if r == nil {
		return Member{}, false
	}
	return find(r.Members, func(m Member) bool { return m.ID == id })
}

// Bootstrap returns the configuration of the new cluster.
func (r *Recovery) Bootstrap() Bootstrap {
	return Bootstrap{Settings: r.Settings, Groups: r.Groups, Recovery: r}
}

// Validate returns an *Error if r is invalid in any cluster.
func (r *Recovery) Validate() error {
	switch {
	case r.Generation < 1:
		return ErrInvalid.Errorf("the generation must be positive")
	case !ValidSize(r.Size):
		return ErrInvalid.Errorf("the size is %d: must be 1, or 3 to %d", r.Size, MaxMembers)
	case r.Groups < 1 || r.Groups > MaxGroups:
		return ErrInvalid.Errorf("Groups is %d: must be 1 to %d", r.Groups, MaxGroups)
	case !ValidReplicas(r.Replicas):
		return ErrInvalid.Errorf("Replicas is %d: must be 3, 5 or 7, or 0 for every member", r.Replicas)
	case r.MaxTTL <= 0 || r.MaxTTL > MaxTTL:
		return ErrInvalid.Errorf("MaxTTL is %v: must be positive and at most %v", r.MaxTTL, MaxTTL)
	case r.Wait < 0 || r.Wait > maxWait:
		return ErrInvalid.Errorf("the wait is %v: must be 0 to %v", r.Wait, maxWait)
	case len(r.Members) == 0 || len(r.Members) > maxListed:
		return ErrInvalid.Errorf("%d nodes take part: must be 1 to %d", len(r.Members), maxListed)
	case !slices.IsSortedFunc(r.Members, compareMembers):
		return ErrInvalid.Errorf("the members are not sorted")
	}
	for i, m := range r.Members {
		if _, err := hostport.ParsePeer(m.Address); err != nil || m.ID < 1 || m.ID > MaxNodeID {
			return ErrInvalid.Errorf("node %d at %.64q has an invalid ID or address", m.ID, m.Address)
		}
		for _, other := range r.Members[:i] {
			if other.ID == m.ID || hostport.Equal(other.Address, m.Address) {
				return ErrInvalid.Errorf("nodes %d and %d have the same ID or address", other.ID, m.ID)
			}
		}
	}
	return nil
}

// Retired proves that a store has permanently left an earlier cluster. A node records it when
// it commits a recovery, and includes it in its reports.
type Retired struct {
	Store   StoreID `cbor:"1,keyasint,omitzero"`
	Catalog Catalog `cbor:"2,keyasint,omitzero"` // the last one stored, without groups
	Counter uint64  `cbor:"3,keyasint,omitzero"` // the highest token counter that the node knew
}

// Retire returns the proof that store has left the cluster of c. counter is the highest token counter
// of its replicas.
func (c *Catalog) Retire(store StoreID, counter uint64) *Retired {
	retired := &Retired{Store: store, Catalog: *c, Counter: max(counter, c.InitialCounter)}
	retired.Catalog.Groups = nil
	retired.Catalog.Changes = nil
	retired.Catalog.AutoRepair = AutoRepair{Disabled: c.AutoRepair.Disabled}
	return retired
}

// oldClusters holds the catalogs of the clusters that a recovery replaces. There is usually one.
// There are more if some members have lost their disks and bootstrapped a cluster of their own.
type oldClusters []*Catalog

// newOldClusters selects the newest catalog of each cluster, except for those that have already
// been replaced. An older catalog may lack a member that was added later, and nothing would then
// check that this member has stopped.
func newOldClusters(catalogs []*Catalog) (old oldClusters) {
	for _, c := range catalogs {
		outdated := slices.ContainsFunc(catalogs, func(other *Catalog) bool {
			if other.ID == c.ID {
				return other.Version > c.Version
			}
			return other.Generation > c.Generation && slices.Contains(other.Replaces, c.ID)
		})
		if !outdated && !slices.ContainsFunc(old, func(other *Catalog) bool { return other.ID == c.ID }) {
			old = append(old, c)
		}
	}
	return old
}

func (old oldClusters) safeWait() (wait time.Duration) {
	for _, c := range old {
		wait = max(wait, c.safeWait())
	}
	return wait
}

// membersOf returns the members of all the catalogs.
func membersOf(catalogs []*Catalog) (members []Member) {
	for _, c := range catalogs {
		members = append(members, c.Members...)
	}
	return members
}

// missing returns the members whose stores are not among those that take part.
func (old oldClusters) missing(takesPart func(Member) bool) (ids []NodeID) {
	for _, m := range membersOf(old) {
		if !takesPart(m) {
			ids = append(ids, m.ID)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// checkLost returns an error unless r declares all missing members as lost. It takes their names from known.
//
// The wait must not start while an old member can still renew leases. An empty store at its address does
// not prove that it cannot: the old store may run at another address, behind a partition. So the old store
// itself must retire, or the operator must declare it lost.
func (r *Recovery) checkLost(known []Member, missing []NodeID) error {
	for _, id := range missing {
		if !slices.Contains(r.Lost, id) {
			return ErrUnsafeChange.Errorf("%s does not answer with its data directory: start it with that directory, "+
				"or make sure that the directory never runs again and use `palisadectl recover --lost %s`", labels(known, id), labels(known, missing...))
		}
	}
	return nil
}

// Propose returns version 0 of the new cluster's catalog, once all members of r have committed it. It checks
// that the old clusters have stopped, sets the wait and the counters, and places the replicas. The error says
// what it waits for.
func (r *Recovery) Propose(reports Reports, now time.Time) (*Catalog, error) {
	c := &Catalog{Settings: r.Settings, Created: now.UnixMicro(), Groups: make([]Group, r.Groups)}
	c.MachineVersion = reports[r.Members[0].ID].MachineVersion
	var catalogs []*Catalog
	for _, m := range r.Members {
		report := reports[m.ID]
		if report.Bootstrap == nil || report.Bootstrap.Recovery.ID() != r.ID() {
			return nil, fmt.Errorf("waiting for %s to commit the same plan", m.Label())
		}
		c.Members = append(c.Members, report.member(m.ID))
		c.MachineVersion = min(c.MachineVersion, report.MachineVersion)
		if report.Retired != nil {
			catalogs = append(catalogs, &report.Retired.Catalog)
			c.InitialCounter = max(c.InitialCounter, report.Retired.Counter)
		}
	}
	old := newOldClusters(catalogs)
	missing := old.missing(func(m Member) bool {
		_, takesPart := r.Member(m.ID)
		report := reports[m.ID]
		return takesPart && hasOrHad(report.Store, report.Retired, m.Store)
	})
	if err := r.checkLost(membersOf(old), missing); err != nil {
		return nil, err
	}
	for _, previous := range old {
		if previous.Generation >= r.Generation {
			return nil, fmt.Errorf("cluster %v already has generation %d", previous.ID, previous.Generation)
		}
		c.Replaces = append(c.Replaces, previous.Replaces...)
		c.Replaces = append(c.Replaces, previous.ID)
		c.AutoRepair.Disabled = c.AutoRepair.Disabled || previous.AutoRepair.Disabled
	}
	c.Recovery = r.ID()
	c.Wait = r.Wait
	if !r.HoldersStopped {
		c.Wait = max(c.Wait, old.safeWait())
	}

	c.shrink(reports) // every old member that runs takes part, even beyond the size
	c.finishProposal(reports)
	return c, nil
}

// hasOrHad reports whether store is a node's current store, or the one that it has retired.
func hasOrHad(current StoreID, retired *Retired, store StoreID) bool {
	return current == store || retired != nil && retired.Store == store
}

func compareMembers(a, b Member) int { return cmp.Compare(a.ID, b.ID) }
