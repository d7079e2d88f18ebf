package catalog

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// Bootstrap is the configuration of a new cluster. All participants must agree on it; see seeds.go.
type Bootstrap struct {
	Settings `cbor:"1,keyasint,omitzero"`
	Groups   int `cbor:"3,keyasint,omitzero"`
	// Recovery is the plan that the members carry out. It is nil in a first bootstrap.
	Recovery *Recovery `cbor:"4,keyasint,omitzero"`
}

// Diff describes how two configurations differ. It returns "" if they are equal.
func (b Bootstrap) Diff(other Bootstrap) string {
	var diffs []string
	compare := func(name string, ours, theirs any) {
		if x, y := fmt.Sprintf("%+v", ours), fmt.Sprintf("%+v", theirs); x != y {
			diffs = append(diffs, fmt.Sprintf("%s is %s here and %s there", name, x, y))
		}
	}
	compare("Size", b.Size, other.Size)
	compare("Groups", b.Groups, other.Groups)
	compare("Replicas", b.Replicas, other.Replicas)
	compare("MaxTTL", b.MaxTTL, other.MaxTTL)
	compare("the recovery plan", b.Recovery.ID(), other.Recovery.ID())
	return strings.Join(diffs, ", ")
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

// finishProposal places the initial voters of version 0, and sets its ID.
func (c *Catalog) finishProposal(reports Reports) {
	c.BootstrapVersion = c.MachineVersion
	c.place(reports)
	for i, g := range c.Groups {
		for _, r := range g.Replicas {
			c.Groups[i].Initial = append(c.Groups[i].Initial, r.ID)
		}
	}
	sum := sha256.Sum256([]byte(c.Encode()))
	c.ID = ClusterID(max(1, binary.BigEndian.Uint64(sum[:])))
}

// Confirm returns version 1 of c, the proposal of a recovery, if every member has either stored version 0
// or lost the store that version 0 lists. Without this step, a member could miss the start of the new
// cluster. A second recovery that found only that member would not know which stores must have stopped.
//
// A member that has lost its store can never store version 0, so waiting for it would not end. Nor can
// the others simply propose again. Suppose that A and C have stored version 1 and granted a lock, and
// that C then replaces its store. B still has version 0, and sees just what it would see if nobody had
// confirmed. So the cluster starts with the lost store as one of its voters, and replaces it like any
// other. There is never a second proposal, so a recovery keeps its generation and its wait.
func (c *Catalog) Confirm(reports Reports) (*Catalog, error) {
	for _, m := range c.Members {
		if _, ok := reports[m.ID]; ok && !reports.Running(m) {
			continue
		}
		if reports[m.ID].Cluster != c.ID {
			return nil, fmt.Errorf("waiting for %s to confirm the bootstrap", m.Label())
		}
	}
	return c.next(), nil
}

// Supersedes reports whether c belongs to another cluster than old, and is the one of the two that
// continues if they meet; see Yields. That is the one with the higher generation, and otherwise
// the one that was bootstrapped first. Both sides compare the same stored values, so they agree
// even if a clock was wrong.
//
// Version 0 does not count, because it is only a proposal that the other members have not
// confirmed. Its bootstrap may never finish, and the old cluster would then have stopped for nothing.
func (c *Catalog) Supersedes(old *Catalog) bool {
	if old == nil || !c.Bootstrapped() || c.ID == old.ID {
		return false
	}
	order := cmp.Or(
		cmp.Compare(c.Generation, old.Generation),
		cmp.Compare(old.Created, c.Created),
		cmp.Compare(old.ID, c.ID),
	)
	return order > 0
}
