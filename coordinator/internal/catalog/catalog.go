// Package catalog describes a cluster's members and the placement of its replicas,
// and computes the steps that change them.
//
// The [Catalog] is one versioned record. Group 1 commits each version with a
// compare-and-swap, and members pass committed versions to each other along with a
// [Report] of their own state. A change has three stages:
//
//  1. [Catalog.Apply] records an administrator's request. An automatic repair has no request,
//     and starts when an [Outage] has lasted long enough.
//  2. The leader of group 1 runs [Catalog.Plan], which assigns replicas to members
//     and marks others as leaving.
//  3. The leader of each group runs [Group.Next] until the group's Raft membership
//     matches the catalog. Plan records the result.
//
// Each stage depends only on replicated state and current reports, so a new leader
// resumes after a crash at any point.
//
// # Terms
//
// A store holds the replicas of one node; see package datadir. A member is a node whose store the
// catalog lists, and any other node with a store is a spare. A candidate is a member that may keep
// and receive replicas. A successor is the store that takes the place of a member's: that of a
// spare (spares.go), or a new one of the member itself (repair.go). To admit a store is to let it
// take part in Raft.
//
// A new replica starts as a learner, which receives the log but does not vote, and is then promoted
// to a voter. An exchange replaces a voter with a learner (exchange.go); that of a member does so
// for each of its voters. A replica is wanted unless it is being replaced, or is leaving its group.
// A group's replica set is the members that have its replicas, and its target is the replica set
// that it is being moved to. The machine version is the version of the lock table's commands; see
// [statemachine.Version].
//
// A repair gives one member a successor, and needs a quorum. A recovery needs none: every process
// retires its store, and they bootstrap the next generation of the cluster. A cluster is whole if
// each of its groups can continue with the stores that answer in a [Round].
//
// # Files
//
// Each of these files explains its own rules:
//
//	round.go      what a process learns by asking all others
//	bootstrap.go  how processes without a catalog bootstrap a cluster
//	spares.go     which processes are members, and when a stopping one may exit
//	repair.go     when a member's lost store is replaced
//	placement.go  which members store each group
//	exchange.go   how a replica moves
//	leaders.go    which member leads a replica set
//	ready.go      when a rollout may stop the next member
//	rollout.go    when a rollout may go on without a quorum, and which seeds stop it
//	trust.go      whose catalog a node believes
//	recovery.go   when a process retires its store, and which of two clusters yields
//	diagnosis.go  when a working cluster warns that it could not recover
//	preferred.go  which pods of a StatefulSet should be the members
//	warning.go    the kinds of warnings, and when a setting is not applied
//	zones.go      when a spare takes over from a member that shares its zone
//
// # Invariants
//
//  1. A replica ID belongs to one store and is never reused.
//  2. Replica.Voter and Replica.Leaving are never cleared.
//  3. Only a leaving replica is removed from Raft. It stays in the catalog until
//     Raft has barred its ID. (Dragonboat remembers every ID that it was asked to remove,
//     and never adds it again.)
//  4. A voter is marked as leaving only if its replacement has caught up, or if the other voters
//     make up the group's replica count.
//
// A group's leader acts on the catalog that it has stored, which may be outdated. The
// invariants make that safe. If its catalog marks a replica as leaving, no later version
// wants that replica back (2). If its catalog lacks a replica, it leaves that replica alone
// (3). If its catalog asks for a replica that has since been dropped, Raft refuses to add
// it, because the ID is barred (3) and no other replica has it (1).
//
// The package is deterministic and uses no goroutines or clocks.
package catalog

import (
	"cmp"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// Limits on the size of a cluster.
const (
	MaxMembers  = 63 // a multiple of MaxReplicas; see CheckMultiple
	MaxReplicas = 7  // per group
	MaxNodeID   = math.MaxUint32

	// MaxGroups bounds the CPU time of heartbeats and membership changes. Suppose that a member
	// with hundreds of groups is replaced, and that the processes have a small CPU quota. Renewals
	// would queue behind that work until the leases were lost.
	MaxGroups = 32

	// minReplicas is the smallest replica count above one. Two voters would tolerate no
	// failure and be twice as likely to have one.
	minReplicas = 3
)

// StorageGroup is the group that stores the catalog.
const StorageGroup statemachine.GroupID = 1

// NodeID identifies a member or a spare.
type NodeID = statemachine.NodeID

// ClusterID identifies one bootstrap of a cluster. It is never zero.
type ClusterID uint64

func (id ClusterID) String() string { return fmt.Sprintf("%016x", uint64(id)) }

// StoreID is the random ID of a store, in hexadecimal.
type StoreID string

// ReplicaID identifies a replica within its group. The low 32 bits are the node ID. The high
// bits are the catalog version that assigned the replica.
//
// The node ID alone would not do. A member that has replaced a corrupt store would return under the
// ID of its old replica, and Raft would count it as a voter that still remembers its votes and its
// log.
type ReplicaID uint64

// nodeIDBits is the number of low bits of a ReplicaID that hold the node ID.
const nodeIDBits = 32

// Node returns the member that hosts the replica.
func (id ReplicaID) Node() NodeID { return NodeID(id & MaxNodeID) }

// Version returns the catalog version that assigned the replica. It is 0 for an
// initial voter.
func (id ReplicaID) Version() uint64 { return uint64(id >> nodeIDBits) }

// Catalog is the desired layout of a cluster. It is immutable: methods return a new
// version. Field names are part of the storage and wire formats.
type Catalog struct {
	ID ClusterID `cbor:"1,keyasint,omitzero"`
	// Version rises by one with each change. It is 0 only while a bootstrap places the first
	// voters.
	Version  uint64 `cbor:"2,keyasint,omitzero"`
	Settings `cbor:"3,keyasint,omitzero"`
	// MachineVersion is supported by all members. Groups upgrade to it.
	MachineVersion statemachine.Version `cbor:"4,keyasint,omitzero"`
	// BootstrapVersion is the machine version at which the groups started. A replica that is added
	// after an upgrade may replay the log from its start, and must begin at the same version.
	BootstrapVersion statemachine.Version `cbor:"5,keyasint,omitzero"`
	// Wait is how long a new cluster must grant no locks, so that the leases of an
	// earlier cluster can end. Plan resets it to zero when that time has passed.
	Wait time.Duration `cbor:"6,keyasint,omitzero"`
	// Waited is how much of Wait is known to have passed; see recordWait.
	Waited time.Duration `cbor:"18,keyasint,omitzero" json:",omitzero"`
	// InitialCounter is the value at which the token counter of each group starts. In a recovered
	// cluster, it is the highest counter that a participant knew.
	InitialCounter uint64 `cbor:"15,keyasint,omitzero" json:",omitzero"`
	// Created is the time of the bootstrap in Unix microseconds, on the proposer's clock; see
	// Supersedes.
	Created int64 `cbor:"16,keyasint,omitzero" json:",omitzero"`
	// Origin is the value of Created in the first ancestor: the cluster from which recoveries have
	// led to this one.
	Origin int64 `cbor:"7,keyasint,omitzero" json:",omitzero"`

	Members []Member `cbor:"8,keyasint,omitzero"` // sorted by ID
	Groups  []Group  `cbor:"9,keyasint,omitzero"` // indexed by group ID - 1
	// Changes holds the latest requests of administrators, so that members can log
	// them and recognize a retry.
	Changes []Change `cbor:"10,keyasint,omitzero"`

	// ChosenLast lists the latest nodes that have not caught up as members, or that an operator has
	// removed. Plan prefers any other spare to them, and an earlier entry to a later one.
	ChosenLast []NodeID `cbor:"17,keyasint,omitzero" json:",omitzero"`

	AutoRepair AutoRepair `cbor:"13,keyasint,omitzero" json:",omitzero"`
}

// Settings are fixed at bootstrap, except for Size.
type Settings struct {
	Generation uint64        `cbor:"1,keyasint,omitzero"` // 0 in a first bootstrap; rises with each recovery
	Replicas   int           `cbor:"2,keyasint,omitzero"` // per group; 0 means MaxReplicas
	MaxTTL     time.Duration `cbor:"3,keyasint,omitzero"`
	Size       int           `cbor:"4,keyasint,omitzero"` // the number of candidates that Plan keeps
}

// Member is a node that may host replicas.
type Member struct {
	ID        NodeID  `cbor:"1,keyasint,omitzero"`
	Address   string  `cbor:"2,keyasint,omitzero"`
	Store     StoreID `cbor:"3,keyasint,omitzero"`
	Leaving   bool    `cbor:"5,keyasint,omitzero" json:",omitzero"`  // the member is dropped with its last replica
	Zone      string  `cbor:"7,keyasint,omitzero" json:",omitzero"`  // as last reported; may be empty
	Name      string  `cbor:"8,keyasint,omitzero" json:",omitzero"`  // as last reported
	Stopping  bool    `cbor:"9,keyasint,omitzero" json:",omitzero"`  // as last reported, so a restart clears it
	Unwanted  bool    `cbor:"10,keyasint,omitzero" json:",omitzero"` // set by OpRemove: the next spare replaces the member
	Ephemeral bool    `cbor:"12,keyasint,omitzero" json:",omitzero"` // as last reported
	// Exchange says which spare replaces the member and why, or is empty. The member is dropped
	// with its last replica. Unlike Leaving, Exchange is cleared if the member returns in time.
	Exchange string `cbor:"11,keyasint,omitzero" json:",omitzero"`
	// Outranked is set with Exchange if the member works, and is replaced only because a spare
	// is a better choice; see improveMembers.
	Outranked bool `cbor:"13,keyasint,omitzero" json:",omitzero"`
}

// Group lists the replicas of a Raft group.
type Group struct {
	// Initial lists the voters at bootstrap, and never changes. Each of them writes the
	// first entries of its Raft log from this list, without asking the others. If the list
	// followed later changes, a voter that starts late would write different entries at the
	// same indexes.
	Initial  []ReplicaID `cbor:"1,keyasint,omitzero"`
	Replicas []Replica   `cbor:"2,keyasint,omitzero"`
	// Target lists, in ascending order, the members that the group's replicas are to be moved to.
	// It is nil if they are there already; see updateTargets. Only Plan acts on it.
	Target []NodeID `cbor:"3,keyasint,omitzero" json:",omitzero"`
}

// Replica is a copy of a group in one store.
type Replica struct {
	ID    ReplicaID `cbor:"1,keyasint,omitzero"`
	Store StoreID   `cbor:"2,keyasint,omitzero"`
	Voter bool      `cbor:"3,keyasint,omitzero" json:",omitzero"` // known to have been promoted
	// Replaces is the voter whose place this replica takes, for as long as the group lists that
	// voter. Otherwise it is 0.
	Replaces ReplicaID `cbor:"4,keyasint,omitzero" json:",omitzero"`
	// Leaving allows the group's leader to remove the replica from Raft. It is never
	// cleared, because a leader that still has this catalog may do so at any later time.
	Leaving bool `cbor:"5,keyasint,omitzero" json:",omitzero"`
}

// Stable reports whether the replica is neither joining nor leaving.
func (r Replica) Stable() bool { return r.Voter && !r.Leaving }

// Stable reports whether the group has no change in progress.
func (g Group) Stable() bool { return count(g.Replicas, Replica.Stable) == len(g.Replicas) }

// In returns the group's replica in a store. There is at most one.
func (g Group) In(store StoreID) (Replica, bool) {
	return find(g.Replicas, func(r Replica) bool { return r.Store == store })
}

func (g Group) hasReplicaOn(node NodeID) bool {
	return slices.ContainsFunc(g.Replicas, func(r Replica) bool { return r.ID.Node() == node })
}

// voters returns the replicas that are known to have been promoted, including leaving ones.
func (g Group) voters() []Replica {
	return slices.DeleteFunc(slices.Clone(g.Replicas), func(r Replica) bool { return !r.Voter })
}

// replica returns the replica with the given ID.
func (g Group) replica(id ReplicaID) (Replica, bool) {
	return find(g.Replicas, func(r Replica) bool { return r.ID == id })
}

// replacement returns the replica that takes the place of the given one. There is at most one.
func (g Group) replacement(id ReplicaID) (Replica, bool) {
	return find(g.Replicas, func(r Replica) bool { return r.Replaces == id && !r.Leaving })
}

// wanted returns the replicas that are neither leaving nor being replaced.
func (g Group) wanted() []Replica {
	return slices.DeleteFunc(slices.Clone(g.Replicas), func(r Replica) bool {
		_, replaced := g.replacement(r.ID)
		return r.Leaving || replaced
	})
}

// wantedNodes returns the members that have a wanted replica, in ascending order.
func (g Group) wantedNodes() (nodes []NodeID) {
	for _, r := range g.wanted() {
		nodes = append(nodes, r.ID.Node())
	}
	slices.Sort(nodes)
	return nodes
}

// Member returns the member with the given ID. A nil Catalog has none.
func (c *Catalog) Member(id NodeID) (Member, bool) {
	if c == nil {
		return Member{}, false
	}
	return find(c.Members, func(m Member) bool { return m.ID == id })
}

// Label names the member for people.
func (m Member) Label() string { return cmp.Or(m.Name, fmt.Sprint("node ", m.ID)) }

// Label names one or more nodes, in a form that the flags of palisadectl accept. c may be nil.
func (c *Catalog) Label(nodes ...NodeID) string {
	if c == nil {
		return labels(nil, nodes...)
	}
	return labels(c.Members, nodes...)
}

// labels joins the names of nodes with commas. A name that several members share is followed by the
// node's ID. So is a number, which palisadectl would take for an ID.
func labels(members []Member, nodes ...NodeID) string {
	var texts []string
	for _, node := range nodes {
		m, _ := find(members, func(m Member) bool { return m.ID == node })
		m.ID = node
		shared := slices.ContainsFunc(members, func(other Member) bool { return other.Name == m.Name && other.ID != node })
		numeric := strings.Trim(m.Name, "0123456789") == ""
		if m.Name != "" && (shared || numeric) {
			m.Name += fmt.Sprint("#", node)
		}
		texts = append(texts, m.Label())
	}
	return strings.Join(texts, ",")
}

// Admits reports whether a node may take part in Raft with the given store.
//
// A replaced store is admitted until its last replica is removed. Suppose that a
// member's store seems corrupt, the catalog lists a successor, and a second voter dies
// before the new replica votes. Only the old store can then restore the quorum, so it must
// not be locked out.
func (c *Catalog) Admits(node NodeID, store StoreID) bool {
	m, ok := c.Member(node)
	return ok && store != "" && (m.Store == store || c.hasReplica(node, func(r Replica) bool { return r.Store == store }))
}

// HasOtherVoter reports whether a node other than the given one votes in some group.
func (c *Catalog) HasOtherVoter(node NodeID) bool {
	for _, g := range c.Groups {
		for _, r := range g.Replicas {
			if r.Voter && r.ID.Node() != node {
				return true
			}
		}
	}
	return false
}

// replicasOn iterates over the replicas of a node.
func (c *Catalog) replicasOn(node NodeID) iter.Seq2[*Group, *Replica] {
	return func(yield func(*Group, *Replica) bool) {
		for i := range c.Groups {
			g := &c.Groups[i]
			for j := range g.Replicas {
				if g.Replicas[j].ID.Node() == node && !yield(g, &g.Replicas[j]) {
					return
				}
			}
		}
	}
}

func (c *Catalog) hasReplica(node NodeID, match func(Replica) bool) bool {
	for _, r := range c.replicasOn(node) {
		if match(*r) {
			return true
		}
	}
	return false
}

func (c *Catalog) hasAnyReplica(node NodeID) bool {
	return c.hasReplica(node, func(Replica) bool { return true })
}

// hasOldStore reports whether a replaced store of m is still admitted.
func (c *Catalog) hasOldStore(m Member) bool {
	return c.hasReplica(m.ID, func(r Replica) bool { return r.Store != m.Store })
}

// next returns a modifiable copy of c with the next version.
func (c *Catalog) next() *Catalog {
	next := *c
	next.Version++
	next.Members = slices.Clone(c.Members)
	next.Groups = slices.Clone(c.Groups)
	next.Changes = slices.Clone(c.Changes)
	next.AutoRepair.Recent = slices.Clone(c.AutoRepair.Recent)
	next.AutoRepair.Totals = maps.Clone(c.AutoRepair.Totals)
	for i, g := range next.Groups {
		next.Groups[i].Replicas = slices.Clone(g.Replicas)
	}
	return &next
}

// Encode returns the catalog as JSON.
func (c *Catalog) Encode() string {
	data, _ := json.Marshal(c) // every field can be encoded
	return string(data)
}

// Decode parses and checks the output of Encode.
func Decode(data string) (*Catalog, error) {
	c := new(Catalog)
	if err := json.Unmarshal([]byte(data), c); err != nil {
		return nil, fmt.Errorf("decode catalog: %w", err)
	}
	return c, c.Check()
}

// Check returns an error if c is malformed.
func (c *Catalog) Check() error {
	ok := c.ID != 0 && c.Version > 0 && c.MaxTTL > 0 && c.InitialCounter <= uint64(token.Max) &&
		ValidSize(c.Size) && len(c.candidates()) <= MaxMembers &&
		len(c.Members) <= maxListed && len(c.Groups) >= 1 && len(c.Groups) <= MaxGroups
	var last NodeID
	for _, m := range c.Members {
		ok = ok && m.ID > last && m.ID <= MaxNodeID && m.Store != ""
		last = m.ID
	}
	for _, g := range c.Groups {
		ok = ok && len(g.Initial) > 0 && len(g.Replicas) > 0
		for _, r := range g.Replicas {
			_, listed := c.Member(r.ID.Node())
			first, _ := g.In(r.Store)
			ok = ok && listed && first == r && r.ID.Version() <= c.Version
		}
	}
	if !ok {
		return fmt.Errorf("catalog version %d of cluster %v is malformed", c.Version, c.ID)
	}
	return nil
}

// Report is a node's description of itself.
type Report struct {
	Address string  `cbor:"1,keyasint,omitzero"`
	Store   StoreID `cbor:"2,keyasint,omitzero"`
	// WasAdmitted is set if a catalog has ever admitted the store. Such a store may hold
	// Raft state, so Plan does not accept it as an empty one.
	WasAdmitted bool `cbor:"3,keyasint,omitzero"`
	// Cluster, Version and Generation are those of the stored catalog. Without one, they are zero.
	Cluster    ClusterID `cbor:"4,keyasint,omitzero"`
	Version    uint64    `cbor:"5,keyasint,omitzero"`
	Generation uint64    `cbor:"6,keyasint,omitzero"`
	// MachineVersion is the newest that the node supports.
	MachineVersion statemachine.Version `cbor:"7,keyasint,omitzero"`
	// ElectionTimeout is the node's own setting.
	ElectionTimeout time.Duration `cbor:"8,keyasint,omitzero" json:",omitzero"`
	// Draining is set if the node is closing, low on disk space or slow.
	Draining bool `cbor:"9,keyasint,omitzero"`
	// Slow is set if the node is persistently much slower than its peers.
	Slow     bool                                   `cbor:"10,keyasint,omitzero" json:",omitzero"`
	Replicas map[statemachine.GroupID]ReplicaReport `cbor:"11,keyasint,omitzero"` // those that are running
	// Connected lists the stores of the peers that respond to the node, ordered by node ID. It
	// changes only when a peer appears or disappears.
	Connected []StoreID `cbor:"14,keyasint,omitzero" json:",omitzero"`
	Zone      string    `cbor:"15,keyasint,omitzero" json:",omitzero"`

	// Disk classifies the free disk space. The number of bytes would change the report all the
	// time.
	Disk DiskLevel `cbor:"17,keyasint,omitzero" json:",omitzero"`
	// WasCorrupt is set if the node has replaced its previous store because that was corrupt.
	WasCorrupt bool `cbor:"18,keyasint,omitzero" json:",omitzero"`
	// PolicyDigest identifies the policy file that the node enforces, if any. BadPolicyFile is set
	// if its last attempt to load one has failed. The cause is left out: it can name tenants, and
	// any client can read the status.
	PolicyDigest  string `cbor:"19,keyasint,omitzero" json:",omitzero"`
	BadPolicyFile bool   `cbor:"16,keyasint,omitzero" json:",omitzero"`

	// BuildVersion and ProtocolVersion describe the node's binary. They are only for display.
	BuildVersion    string `cbor:"20,keyasint,omitzero" json:",omitzero"`
	ProtocolVersion uint16 `cbor:"21,keyasint,omitzero" json:",omitzero"`

	// Name and ReplaceAfter are the node's own settings.
	Name         string        `cbor:"22,keyasint,omitzero" json:",omitzero"`
	ReplaceAfter time.Duration `cbor:"23,keyasint,omitzero" json:",omitzero"`
	// Stopping is set once the process has been told to stop; see HandoverProblem.
	Stopping bool `cbor:"24,keyasint,omitzero" json:",omitzero"`
	// Uptime is how long the process has run, as rounded by RoundUptime.
	Uptime time.Duration `cbor:"32,keyasint,omitzero" json:",omitzero"`
	// RecoveryWarnings says what would block a recovery; see RecoveryCheck. It is only for display.
	RecoveryWarnings []Warning `cbor:"33,keyasint,omitzero" json:",omitzero"`
	// SecondCluster is set if the node has recently been in contact with another cluster of its
	// name. It is only for display.
	SecondCluster *Warning `cbor:"35,keyasint,omitzero" json:",omitzero"`
	// Config holds the node's own settings for a new cluster. It is only for display.
	Config Bootstrap `cbor:"36,keyasint,omitzero" json:",omitzero"`
	// Undialable is set by the receiver of a spare's report if it cannot reach the spare at
	// Address.
	Undialable bool `cbor:"30,keyasint,omitzero" json:",omitzero"`
	// NotInSeeds is set by a spare on ephemeral storage until it has found itself in its seeds. It
	// gets no vote meanwhile, because the listed processes could recover the cluster without asking
	// it.
	NotInSeeds bool `cbor:"31,keyasint,omitzero" json:",omitzero"`
	// Failed is set if the node has stopped its replicas. It says so only in an Answer. To its
	// peers it sends a rejection, which they turn into a report with no other field.
	Failed bool `cbor:"25,keyasint,omitzero" json:",omitzero"`
	// Ephemeral is set if the node's data directory does not outlive its process.
	Ephemeral bool `cbor:"26,keyasint,omitzero" json:",omitzero"`
	// Starved is set if the node's goroutines have recently waited long for a CPU.
	Starved bool `cbor:"34,keyasint,omitzero" json:",omitzero"`
}

// ReplicaReport describes a running replica.
type ReplicaReport struct {
	ID       ReplicaID `cbor:"1,keyasint,omitzero"`
	Term     uint64    `cbor:"2,keyasint,omitzero" json:",omitzero"` // nonzero if the replica is the leader
	CaughtUp bool      `cbor:"3,keyasint,omitzero" json:",omitzero"` // it is a learner that keeps up with the log
	// Membership is the group's committed Raft configuration, as the leader last read it.
	// Only the leader sets it, and only while the group is not Stable. Plan learns of
	// promotions and removals from it.
	Membership Membership `cbor:"4,keyasint,omitzero" json:",omitzero"`
	// Lags lists the replicas that this replica knows not to keep up. It is normally empty, so
	// that the report does not change with each entry.
	Lags []Lag `cbor:"5,keyasint,omitzero"`
	// Conflicts lists the replicas that this one ignores, because their logs contradict its own.
	Conflicts []ReplicaID `cbor:"6,keyasint,omitzero" json:",omitzero"`
}

// Reports holds the reports of the reachable nodes.
type Reports map[NodeID]Report

// Running reports whether m is reachable and uses its listed store.
func (rs Reports) Running(m Member) bool {
	return m.Store != "" && rs[m.ID].Store == m.Store
}

// replica returns the report of a replica, or false if it is not running.
func (rs Reports) replica(group statemachine.GroupID, id ReplicaID) (ReplicaReport, bool) {
	if r := rs[id.Node()].Replicas[group]; r.ID == id {
		return r, true
	}
	return ReplicaReport{}, false
}

// leader returns the report of the group's leader, or the zero value. A deposed leader may
// not know yet that it was replaced, so the highest term wins.
func (rs Reports) leader(group statemachine.GroupID, g Group) (leader ReplicaReport) {
	for _, r := range g.Replicas {
		if report, _ := rs.replica(group, r.ID); report.Term > leader.Term {
			leader = report
		}
	}
	return leader
}

func compareMembers(a, b Member) int { return cmp.Compare(a.ID, b.ID) }

func groupID(index int) statemachine.GroupID { return statemachine.GroupID(index + 1) }

func find[T any](s []T, match func(T) bool) (v T, ok bool) {
	if i := slices.IndexFunc(s, match); i >= 0 {
		return s[i], true
	}
	return v, false
}

func count[T any](s []T, match func(T) bool) (n int) {
	for _, v := range s {
		if match(v) {
			n++
		}
	}
	return n
}

func majority[T any](s []T, match func(T) bool) bool { return count(s, match) >= Quorum(len(s)) }

// Quorum returns the size of the smallest majority of the voters.
func Quorum(voters int) int { return voters/2 + 1 }
