package catalog

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
)

// This file starts a cluster from processes that know only their seeds, both the first time and in
// a recovery. Each process without a catalog repeats these steps:
//
//  1. It makes a Round. If that finds a cluster to join, the process becomes a spare there; see
//     Round.decide.
//  2. If the round is complete, all processes are empty or retired, and it has the lowest ID, it
//     makes another round, which asks each for a Promise.
//  3. With all promises, it stores the result of Round.Propose. The members start from that
//     catalog, and Plan replaces any that never does.

// MaxTTL is the highest value of Settings.MaxTTL.
const MaxTTL = 24 * time.Hour

// ErrIncomplete means that a bootstrap waits for a complete round.
var ErrIncomplete = errors.New("a new cluster needs an answer from every address of the seeds")

var errBootstrapping = errors.New("the processes are forming the new cluster; if this lasts, check that the seeds of each list all others")

// Bootstrap is the configuration of a new cluster. All participants must agree on it.
type Bootstrap struct {
	Settings `cbor:"1,keyasint,omitzero"`
	Groups   int `cbor:"3,keyasint,omitzero"`
}

// config returns the configuration from which a cluster like that of c would start.
func (c *Catalog) config() Bootstrap { return Bootstrap{Settings: c.Settings, Groups: len(c.Groups)} }

// A difference is a setting on which two configurations disagree.
type difference struct {
	field, variable string // the setting's names in member.Config and in the environment
	ours, theirs    any
}

func (b Bootstrap) differences(other Bootstrap) []difference {
	settings := []difference{
		{"Size", "PALISADE_SIZE", b.Size, other.Size},
		{"Groups", "PALISADE_GROUPS", b.Groups, other.Groups},
		{"Replicas", "PALISADE_REPLICAS", b.Replicas, other.Replicas},
		{"MaxTTL", "PALISADE_MAX_TTL", b.MaxTTL, other.MaxTTL},
	}
	return slices.DeleteFunc(settings, func(d difference) bool { return d.ours == d.theirs })
}

// Diff describes how two configurations differ. It returns "" if they are equal.
func (b Bootstrap) Diff(other Bootstrap) string {
	var diffs []string
	for _, d := range b.differences(other) {
		diffs = append(diffs, fmt.Sprintf("%s is %v and %v", d.field, d.ours, d.theirs))
	}
	return strings.Join(diffs, ", ")
}

// PromiseElections is the number of election timeouts for which a Promise lasts at least.
const PromiseElections = 5

// A Promise says that a process helps only one proposer to bootstrap a cluster. It is kept in
// memory. The zero value is no promise.
//
// Every participant promises, whether or not it becomes a member. Otherwise:
//
//  1. The name server tells A of B, C and X. It tells D of E, F and X. It tells X of nobody.
//  2. A chooses A, B and C as the members. D chooses D, E and F.
//  3. Both clusters grant the same keys, although X has talked to both.
type Promise struct {
	Proposer NodeID
	Address  string    // of the proposer
	Until    time.Time // the proposer must have decided by then
}

// Grant replaces p with requested, unless p is for another proposer. It reports whether it did.
func (p *Promise) Grant(requested Promise) bool {
	if p.Proposer != 0 && p.Proposer != requested.Proposer {
		return false
	}
	*p = requested
	return true
}

// Expire ends p if its time had passed when the process began to ask its proposer for a catalog, at
// the time asked. Time alone must not end it, because a proposer tells only the members that it has
// succeeded.
//
// The proposer need not have answered, or its crash would prevent every later bootstrap. If it
// still runs, the seeds list it, and no round is complete without it.
func (p *Promise) Expire(asked time.Time) {
	if asked.After(p.Until) {
		*p = Promise{}
	}
}

// CheckPromises returns an error unless every participant of a bootstrap has promised in r.
func (r Round) CheckPromises() error {
	if a, refuses := find(r.without(r.order()).Answers, func(a Answer) bool { return !a.Promised }); refuses {
		return fmt.Errorf("%s is helping another process to bootstrap", a.label())
	}
	return nil
}

// Propose returns version 1 of the catalog of a new cluster, whose members it chooses from the
// processes in r. The error says why proposer, which is one of them, cannot bootstrap it yet.
func (r Round) Propose(proposer NodeID) (*Catalog, error) {
	r = r.without(r.order())
	if err := r.checkBootstrap(); err != nil {
		return nil, err
	}
	if first := r.Processes()[0]; first.Node != proposer {
		return nil, fmt.Errorf("waiting for %s to bootstrap the cluster", first.label())
	}
	c := r.nextGeneration()
	// On ephemeral storage, even a first bootstrap waits, because it cannot know that it is the
	// first:
	//
	//  1. A client holds a lease. All processes stop, and their disks are deleted.
	//  2. New processes start a few seconds later. None has heard of the old cluster.
	//  3. Without the wait, they would grant the key while the client's lease is still valid.
	if r.any(func(a Answer) bool { return a.Retired != nil || a.Report.Ephemeral }) {
		c.Wait = r.wait()
	}
	reports := Reports{}
	for _, a := range r.Processes() {
		reports[a.Node] = a.Report
	}
	c.grow(reports)
	if len(c.Members) < c.Size {
		return nil, errBootstrapping // a process is replacing its store
	}
	c.place(reports)
	for i, g := range c.Groups {
		for _, replica := range g.Replicas {
			c.Groups[i].Initial = append(c.Groups[i].Initial, replica.ID)
		}
	}
	sum := sha256.Sum256([]byte(c.Encode()))
	c.ID = ClusterID(max(1, binary.BigEndian.Uint64(sum[:])))
	return c.next(), nil
}

// checkBootstrap returns an error unless the processes in r may start a cluster.
//
// Every process must have retired, and not only a majority. The wait of the new cluster then begins
// after the last moment at which any old replica could have renewed a lease.
func (r Round) checkBootstrap() error {
	if silent := r.Silent(); len(silent) > 0 {
		return fmt.Errorf("%w: %s", ErrIncomplete, r.describeSilent(silent))
	}
	if a, found := find(r.Answers, Answer.mustRetire); found {
		return fmt.Errorf("%s has not left its previous cluster yet", a.label())
	}
	return r.checkParticipants()
}

// checkParticipants returns an obstacle unless the processes in r could form a cluster once they
// have retired.
func (r Round) checkParticipants() error {
	processes := r.Processes()
	if len(processes) == 0 {
		return obstacle{kind: WarnTooFewProcesses, problem: "every process is named as stopped", remedy: "start new ones first"}
	}
	for _, a := range processes {
		if a.Report.Failed {
			return obstacle{
				kind:    WarnFailedStore,
				problem: fmt.Sprintf("%s at %s has stopped using its store", a.label(), cmp.Or(a.At, a.Report.Address)),
				remedy:  "if this lasts, restart it, or in an outage name its address with `palisadectl recover --stopped`",
			}
		}
	}
	return cmp.Or(r.checkConfigs(), r.checkSize())
}

// checkConfigs returns an error unless all processes in r have the same bootstrap config.
func (r Round) checkConfigs() error {
	processes := r.Processes()
	for _, a := range processes {
		if diff := processes[0].Config.Diff(a.Config); diff != "" {
			return obstacle{
				kind:    WarnSettingsDiffer,
				problem: fmt.Sprintf("%s and %s have different bootstrap configs: %s", processes[0].label(), a.label(), diff),
				remedy:  "give all processes the same values",
			}
		}
	}
	return nil
}

// nextGeneration returns version 0 of the cluster that follows those in r, without members and
// without a wait.
func (r Round) nextGeneration() *Catalog {
	first := r.Answers[0]
	c := &Catalog{Settings: first.Config.Settings, Created: r.Ended.UnixMicro(), Groups: make([]Group, first.Config.Groups)}
	c.MachineVersion = first.Report.MachineVersion
	for _, a := range r.Answers {
		c.MachineVersion = min(c.MachineVersion, a.Report.MachineVersion)
		c.InitialCounter = max(c.InitialCounter, a.Counter)
	}
	c.BootstrapVersion = c.MachineVersion
	c.Origin = c.Created
	for i, old := range r.clusters() {
		if i == 0 {
			c.Origin = old.Origin // the earliest, so that c supersedes all of them
		}
		c.Generation = max(c.Generation, old.Generation+1)
		c.InitialCounter = max(c.InitialCounter, old.InitialCounter)
		c.AutoRepair.Disabled = c.AutoRepair.Disabled || old.AutoRepair.Disabled
	}
	return c
}

// wait returns how long a lease and its lock-delay can last after an earlier cluster has stopped.
//
// It uses MaxTTL instead of the leases in a survivor's lock table, because the survivor may have
// been behind and never seen the longest lease. If nobody remembers the earlier cluster, wait
// assumes that its members had the same configured MaxTTL, which has limited their leases.
//
// An unfinished wait counts too. If a cluster is lost during its wait, the leases of the one before
// it may still be valid, and that one may have had a longer MaxTTL.
func (r Round) wait() time.Duration {
	var maxTTL, unfinished time.Duration
	for _, a := range r.Answers {
		maxTTL = max(maxTTL, a.Config.MaxTTL)
	}
	for _, old := range r.clusters() {
		maxTTL = max(maxTTL, old.MaxTTL)
		unfinished = max(unfinished, old.Wait)
	}
	return max(maxTTL+maxTTL/clock.DriftDivisor, unfinished)
}

// Supersedes reports whether c belongs to another cluster than old, and is the one of the two that
// continues if they meet; see Round.decideYield.
func (c *Catalog) Supersedes(old *Catalog) bool { return c.ID != old.ID && precedence(c, old) < 0 }

// precedence is negative if the cluster of a supersedes that of b. Both sides compare the same
// stored values, so they agree even if a clock was wrong.
//
// Generations count only between clusters with the same first ancestor. Otherwise:
//
//  1. A machine of a healthy cluster restarts empty, with a Size of 1, and starts a cluster of its
//     own.
//  2. An operator recovers that one, which gives it generation 1.
//  3. The healthy cluster, of generation 0, finds it at its seeds, and gives up its data.
func precedence(a, b *Catalog) int {
	return cmp.Or(
		cmp.Compare(a.Origin, b.Origin),
		cmp.Compare(b.Generation, a.Generation),
		cmp.Compare(a.Created, b.Created),
		cmp.Compare(a.ID, b.ID),
	)
}
