package catalog

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// Bootstrap is the configuration of a new cluster. All its members must agree on it.
//
// The member with the lowest ID calls [Bootstrap.Propose]. The cluster starts once
// [Catalog.Confirm] finds that every member has stored the proposal.
//
// A second bootstrap would start the token counters again, and so repeat fencing tokens.
// Propose needs a report from every member that it has no catalog, and every member has
// stored one or lost its directory before the first lock is granted. A single member that keeps
// its directory therefore prevents a second bootstrap.
type Bootstrap struct {
	Settings `cbor:"1,keyasint,omitzero"`
	Members  []NodeID `cbor:"2,keyasint,omitzero"` // sorted
	Groups   int      `cbor:"3,keyasint,omitzero"`
	Recover  Recovery `cbor:"4,keyasint,omitzero"`
}

// Recovery mirrors member.Recovery. The zero value means no recovery.
type Recovery struct {
	From           ClusterID     `cbor:"1,keyasint,omitzero"`
	Lost           []NodeID      `cbor:"2,keyasint,omitzero"` // sorted
	Wait           time.Duration `cbor:"3,keyasint,omitzero"`
	HoldersStopped bool          `cbor:"4,keyasint,omitzero"`
}

// Retired proves that a directory has permanently left an earlier cluster. A survivor, which is
// a member of that cluster that still has its directory, records it when datadir.Open archives
// its data for a recovery. It then includes it in its reports.
type Retired struct {
	Directory DirectoryID `cbor:"1,keyasint,omitzero"`
	Catalog   Catalog     `cbor:"2,keyasint,omitzero"` // the last one stored, without groups
}

// Diff describes how two configurations differ. It returns "" if they are equal.
func (b Bootstrap) Diff(other Bootstrap) string {
	var diffs []string
	compare := func(name string, ours, theirs any) {
		if x, y := fmt.Sprintf("%+v", ours), fmt.Sprintf("%+v", theirs); x != y {
			diffs = append(diffs, fmt.Sprintf("%s is %s here and %s there", name, x, y))
		}
	}
	compare("Peers", b.Members, other.Members)
	compare("Groups", b.Groups, other.Groups)
	compare("Replicas", b.Replicas, other.Replicas)
	compare("Epoch", b.Epoch, other.Epoch)
	compare("MaxTTL", b.MaxTTL, other.MaxTTL)
	compare("Recover", b.Recover, other.Recover)
	return strings.Join(diffs, ", ")
}

// CheckRecovery returns an error unless b can safely replace the cluster of old.
func (b Bootstrap) CheckRecovery(old *Catalog) error {
	if b.Epoch <= old.Epoch {
		return fmt.Errorf("cluster %v has epoch %d: set Config.Epoch to a higher value", old.ID, old.Epoch)
	}
	if r := b.Recover; r.Wait != 0 && r.Wait < old.safeWait() && !r.HoldersStopped {
		return fmt.Errorf("leases of cluster %v can last %v, but Recover.Wait is %v: "+
			"leave it unset, or stop every process that may hold a lock and set Recover.HoldersStopped", old.ID, old.safeWait(), r.Wait)
	}
	for _, m := range old.Members {
		if m.Directory != "" && !slices.Contains(b.Members, m.ID) && !slices.Contains(b.Recover.Lost, m.ID) {
			return fmt.Errorf("node %d is a member of cluster %v: list it in Peers, or stop it permanently and list it in Recover.Lost", m.ID, old.ID)
		}
	}
	return nil
}

// MaxLockDelay returns the longest lock-delay in a cluster. A recovery must wait for the
// longest lease and then for its lock-delay. Limiting the delay to maxTTL lets an operator
// shorten both parts of that wait with one setting.
func MaxLockDelay(maxTTL time.Duration) time.Duration { return min(maxTTL, statemachine.MaxLockDelay) }

// safeWait returns how long a lease and its lock-delay can last after the cluster has
// stopped.
//
// It uses MaxTTL instead of the leases in a survivor's lock table, because the survivor may
// have been behind and never seen the longest lease.
//
// The result is at least c.Wait. If c was itself recovered and fails before its wait has
// ended, the leases of the cluster before it may still be valid, and that cluster may have
// had a longer MaxTTL.
func (c *Catalog) safeWait() time.Duration {
	d := c.MaxTTL + MaxLockDelay(c.MaxTTL)
	return max(d+d/clock.DriftDivisor, c.Wait)
}

// Propose returns version 0 of a new cluster's catalog. The error says why the
// cluster cannot be bootstrapped yet.
func (b Bootstrap) Propose(reports Reports) (*Catalog, error) {
	c := &Catalog{Settings: b.Settings, Groups: make([]Group, b.Groups)}
	var versions []statemachine.Version
	for _, id := range b.Members {
		r := reports[id]
		if r.Bootstrap == nil || b.Diff(*r.Bootstrap) != "" {
			return nil, fmt.Errorf("waiting for node %d to start with the same bootstrap config", id)
		}
		c.Members = append(c.Members, Member{ID: id, Address: r.Address, Directory: r.Directory, Zone: r.Zone})
		versions = append(versions, r.MachineVersion)
	}
	c.MachineVersion = slices.Min(versions)
	c.BootstrapVersion = c.MachineVersion
	if err := b.addRecovery(c, reports); err != nil {
		return nil, err
	}
	c.fillGroups(reports)
	for i, g := range c.Groups {
		c.Groups[i].Initial = g.wanted()
	}
	sum := sha256.Sum256([]byte(c.Encode()))
	c.ID = ClusterID(max(1, binary.BigEndian.Uint64(sum[:])))
	return c, nil
}

// addRecovery checks that the previous cluster, if any, has stopped, and sets c.Wait
// and c.Replaces.
func (b Bootstrap) addRecovery(c *Catalog, reports Reports) error {
	// Use the newest catalog that a survivor has. An older one may lack a member that was
	// added later, and nothing would then check that this member has stopped.
	var old *Catalog
	for _, id := range b.Members {
		r := reports[id].Retired
		if r != nil && (old == nil || cmp.Or(cmp.Compare(r.Catalog.Epoch, old.Epoch), cmp.Compare(r.Catalog.Version, old.Version)) > 0) {
			old = &r.Catalog
		}
	}
	switch {
	case old == nil && b.Recover.From == 0:
		// This is a first bootstrap, not a recovery.
		return nil
	case old == nil:
		// No survivor has the old catalog. Assume that the old cluster had the same members and
		// MaxTTL as the new one.
		old = &Catalog{ID: b.Recover.From, Settings: Settings{MaxTTL: b.MaxTTL}, Members: c.Members}
	}
	if err := b.CheckRecovery(old); err != nil {
		return err
	}
	for _, m := range old.Members {
		// c.Wait must not start while an old member can still renew leases. A node that
		// reports an empty directory does not prove that: a second process with the same
		// node ID may still run from the old directory behind a partition. So the old
		// directory itself must have retired, or the operator must declare it lost.
		r := reports[m.ID].Retired
		if m.Directory != "" && (r == nil || r.Directory != m.Directory) && !slices.Contains(b.Recover.Lost, m.ID) {
			return fmt.Errorf("node %d does not have its data directory from cluster %v: start it with that directory, or list it in Recover.Lost", m.ID, old.ID)
		}
	}
	c.Replaces = append(slices.Clone(old.Replaces), old.ID)
	c.Wait = b.Recover.Wait
	if !b.Recover.HoldersStopped {
		c.Wait = max(c.Wait, old.safeWait())
	}
	return nil
}

// Confirm returns version 1 of c if every member has either stored version 0 or lost the
// directory that version 0 lists.
//
// A member that has lost its directory can never store version 0, so waiting for it would not
// end. Nor can the others simply propose again. Suppose that A and C have stored version 1 and
// granted a lock, and that C is then wiped. B still has version 0, and sees just what it would
// see if nobody had confirmed. So the cluster starts with the lost directory as one of its
// voters, and replaces it like any other. There is never a second proposal, so a recovery keeps
// its epoch and its wait.
func (c *Catalog) Confirm(reports Reports) (*Catalog, error) {
	for _, m := range c.Members {
		if _, ok := reports[m.ID]; ok && !reports.Running(m) {
			continue
		}
		if reports[m.ID].Cluster != c.ID {
			return nil, fmt.Errorf("waiting for node %d to confirm the bootstrap", m.ID)
		}
	}
	return c.next(), nil
}

// Supersedes reports whether c belongs to a running cluster that was recovered from old. A
// member of old stops when it sees such a catalog.
//
// Version 0 does not count, because it is only a proposal that the other members have not
// confirmed. Otherwise one node that was started with Config.Recover by mistake could stop a
// healthy cluster.
func (c *Catalog) Supersedes(old *Catalog) bool {
	return old != nil && c.Bootstrapped() && c.Epoch > old.Epoch && slices.Contains(c.Replaces, old.ID)
}
