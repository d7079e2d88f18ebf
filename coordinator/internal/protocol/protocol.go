// Package protocol defines the boundary between the two sides of a coordinator: the callers,
// which hold leases, and the members, which replicate them.
//
// A process reaches a group through a [Member], whether the replica is its own or that of
// another process. Requests and results are plain data, which package wire encodes.
package protocol

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// Reader reads the replicas of one member, which may be remote. It is safe for
// concurrent use.
type Reader interface {
	// Query reads a group's state. It waits for a leader if it needs one.
	Query(ctx context.Context, group statemachine.GroupID, q Query) (Result, error)

	// Admin describes the cluster, or commits a change that belongs to no session. If the cluster
	// refuses, Admin sets AdminResult.Refused and returns no error. An error thus means only that
	// this attempt failed, and the caller may retry.
	Admin(ctx context.Context, r AdminRequest) (AdminResult, error)

	// Accepting returns an error if the member is low on disk space. It is cheap
	// enough to call for every request.
	Accepting() error
}

// Member is one process's access to the replicas of one member. It is safe for concurrent
// use, and only Query and Admin block.
type Member interface {
	Reader

	// Attach requests the state of the process's session in a group, the group's leader, and
	// all later changes of both. They arrive at the Sink with which the Member was created.
	Attach(statemachine.GroupID)

	// Detach says that the process no longer needs the changes of a group. The Sink may still
	// receive some.
	Detach(statemachine.GroupID)

	// Propose makes one attempt to commit an encoded batch, or to open the process's session if
	// batch is nil. It may call failed, which must not block, as a hint to retry before the
	// timeout. Only the Sink reports whether the batch took effect.
	Propose(group statemachine.GroupID, batch []byte, timeout time.Duration, failed func())

	// Done returns a channel that is closed when the Member can no longer be used.
	Done() <-chan struct{}
}

// Replicas is the replicas of the local member, as they are offered to any process. It trusts
// its caller. The router adapts it to a Member for the local process, and package relay checks
// and forwards the requests of other processes.
type Replicas interface {
	Reader

	// Propose submits a log entry without blocking, and calls done once. An error passed to
	// done is only a hint to retry; the Sink reports whether the entry took effect.
	Propose(group statemachine.GroupID, entry []byte, timeout time.Duration, done func(error))

	// Subscribe delivers the state and events of the owner's session, and the group's leader,
	// to sink until cancel is called. It replaces the owner's previous subscription. It blocks
	// while the replicas are starting, or while the group's replica is applying entries.
	Subscribe(group statemachine.GroupID, owner statemachine.Owner, sink Sink) (cancel func())

	// WaitKey blocks for as long as the key has this Key.Digest, like a query with Unchanged set,
	// but builds no result. Package relay uses it to wait first and read later.
	WaitKey(ctx context.Context, group statemachine.GroupID, key string, digest uint64) error
}

// Host is the part of a member that a client does not have: its replicas, their life cycle
// and their status. Its methods are safe for concurrent use once Start has returned.
type Host interface {
	Reader

	// Start starts the node. It calls onFatal, which must not block, if the process can no longer
	// take locks. Close must be called even if Start fails.
	Start(onFatal func(error)) error

	// Local returns the node's current replicas, and a channel that is closed when the result
	// may have changed. It does not block.
	Local() (_ Local, changed <-chan struct{})

	// Health returns the last known state of the node without blocking.
	Health() Health

	// Disconnect permanently stops all traffic with the cluster without blocking.
	Disconnect()

	// Close releases all resources. No Sink is called after it returns.
	Close() error

	// Membership returns the last known state of the cluster without blocking. It is zero
	// until the node has a catalog.
	Membership() catalog.Status

	// HasReplica reports whether the node has a replica of the group.
	HasReplica(statemachine.GroupID) bool
	// Status returns the state of the group's replica.
	Status(statemachine.GroupID) GroupStatus

	// HotKeys returns the group's most requested keys, weighted by their number of requests.
	HotKeys(statemachine.GroupID) []HotKey

	// ApplyingSince reports whether the replica is applying entries, and when it
	// began. Unlike Status, it does not wait for the apply loop.
	ApplyingSince(statemachine.GroupID) (time.Time, bool)

	// Holders returns the holders of the claimed keys. The result may be stale.
	Holders(statemachine.GroupID, []statemachine.Claim) []statemachine.Holder

	// BeginHandover asks the cluster to replace this node, whose process is stopping. It does not block.
	BeginHandover()
	// WaitHandover blocks until the cluster can do without this node. If ctx is done first, the error says
	// what it waited for.
	WaitHandover(ctx context.Context) error

	// Resign transfers this node's leaderships to other members. It returns when
	// they are transferred, no transfer can succeed, or ctx is done.
	Resign(ctx context.Context)
}

// Local is a member's own replicas, and the cluster that they belong to. It is zero while the node
// has no catalog of a running cluster.
//
// A process can outlive its replicas. They stop when their storage fails, and the node continues
// with new ones after it has replaced its store.
type Local struct {
	Replicas Replicas
	Done     <-chan struct{} // closed when Replicas have stopped for good
	Cluster  Cluster
	MaxBytes uint64 // for the member's own sessions; see statemachine.OpenSession
}

// Errors that packages coordinator and member export.
var (
	ErrClusterChanged = errors.New("cluster was recovered or rebuilt")
	ErrDuplicate      = errors.New("member is already running elsewhere")
	ErrRolledBack     = errors.New("data directory was rolled back")
	ErrStorageFailed  = errors.New("storage failed")
	ErrDiskSpace      = errors.New("low disk space")
)

// An OutageError says what a cluster has lost, and when its locks return; see catalog.Decider.Outage.
type OutageError string

func (e OutageError) Error() string { return string(e) }

// ErrNoMemberReached ends the errors of a client that has never connected.
var ErrNoMemberReached = errors.New("check that the members are running, and that this client has their addresses as its seeds")

// ErrOverQuota means that a member has refused a query or connection because of a quota. The member is healthy.
var ErrOverQuota = errors.New("quota exceeded")

// Version is the version of the protocols of all services. A release that changes one of them
// increments it, and must still speak the version before; see transport.Config.Version.
const Version = 1

// The services that a member offers on its transport.Endpoint. Clients may use only the first.
const (
	ServiceRelay    = "relay"    // see package wire
	ServiceReports  = "reports"  // see package gossip
	ServiceSeeds    = "seeds"    // see package seeds; also for admins
	ServiceRaft     = "raft"     // Raft messages, from the dialer to the listener
	ServiceSnapshot = "snapshot" // the chunks of one snapshot
)

// Handshake rejection codes, in addition to those of package transport. They are
// part of the wire format and must not be renumbered.
const (
	// CodeDirectory means that the catalog does not admit the node's data directory.
	CodeDirectory transport.Code = 257
	// CodeStaleDataDir means that the node runs from an outdated copy of its data
	// directory.
	CodeStaleDataDir transport.Code = 258
	// CodeDuplicateNode means that another process runs from a copy of the data
	// directory.
	CodeDuplicateNode transport.Code = 259
	// CodeAddress means that a member's address leads to a different node.
	CodeAddress transport.Code = 260
	// CodeStorage means that the rejecting node could not durably record the start of the peer,
	// which it must do before it accepts the peer's Raft messages.
	CodeStorage transport.Code = 262
	// CodeFailed means that the rejecting node has stopped or is closing.
	CodeFailed transport.Code = 263
	// CodeUnconfirmed means that the node may run from a copy of its data directory. The rejecting
	// node may decide otherwise later.
	CodeUnconfirmed transport.Code = 267
	// CodeDiverged means that the node's data directory has run together with a copy of the rejecting
	// node's directory.
	CodeDiverged transport.Code = 268
	// CodeStorageFailed is like CodeFailed, for a node whose storage has failed. The reason gives
	// the cause.
	CodeStorageFailed transport.Code = 270
)

// DiskSpaceError reports that a directory has too little free space.
type DiskSpaceError struct {
	Dir         string
	FreeBytes   uint64
	NeededBytes uint64
}

func (e *DiskSpaceError) Error() string {
	return fmt.Sprintf("%v: %s has %d bytes free and needs %d", ErrDiskSpace, e.Dir, e.FreeBytes, e.NeededBytes)
}

// Is reports whether target is ErrDiskSpace.
func (e *DiskSpaceError) Is(target error) bool { return target == ErrDiskSpace }

// Sink receives one group's changes. Its methods are called one at a time and
// must not block, because they run on workers that all groups share.
type Sink interface {
	// Applied delivers the events of one log entry, in log order. The Sink may
	// retain events, which is never empty, but must not modify it.
	Applied(index statemachine.Index, events []statemachine.Event)

	// Installed delivers the process's session state at first and after each
	// snapshot install. It replaces any undelivered events up to the state's index.
	Installed(statemachine.SessionState)

	// Leader reports a change of leader or term. It is not ordered with respect to
	// Applied and Installed.
	Leader(LeaderInfo)
}

// Cluster is the part of the catalog that a process needs in order to take locks.
type Cluster struct {
	ID              catalog.ClusterID `cbor:"1,keyasint,omitzero"`
	Generation      uint64            `cbor:"2,keyasint,omitzero"`
	Groups          int               `cbor:"3,keyasint,omitzero"`
	ElectionTimeout time.Duration     `cbor:"4,keyasint,omitzero"`
	MaxTTL          time.Duration     `cbor:"5,keyasint,omitzero"`
	Origin          int64             `cbor:"14,keyasint,omitzero"` // see catalog.Catalog.Origin

	// The remaining fields can change.
	Version    uint64                         `cbor:"6,keyasint,omitzero"`  // of the catalog
	Recovering bool                           `cbor:"7,keyasint,omitzero"`  // in the recovery wait, until the old cluster's leases have ended
	Members    map[statemachine.NodeID]string `cbor:"8,keyasint,omitzero"`  // addresses
	Stores     map[statemachine.NodeID]string `cbor:"9,keyasint,omitzero"`  // store IDs; one changes when its member is replaced
	Placement  []Placement                    `cbor:"10,keyasint,omitzero"` // indexed by group - 1

	// Policy is the one that applies to the receiver, or nil. It can change within a Version.
	Policy *policy.Policy `cbor:"12,keyasint,omitzero"`
}

// Placement lists the members that have a replica of a group.
type Placement struct {
	Stable   []statemachine.NodeID `cbor:"1,keyasint,omitzero"`
	Changing []statemachine.NodeID `cbor:"2,keyasint,omitzero"` // joining or leaving
}

// All returns both lists.
func (p Placement) All() []statemachine.NodeID { return slices.Concat(p.Stable, p.Changing) }

// Limits on the settings of a cluster and on its requests.
const (
	MaxGroups              = catalog.MaxGroups
	MinElectionTimeout     = 100 * time.Millisecond
	DefaultElectionTimeout = time.Second
	MaxElectionTimeout     = time.Minute
	MaxTTL                 = catalog.MaxTTL
)

// Valid reports whether the settings are within their limits.
func (c Cluster) Valid() bool {
	_, zero := c.Members[0]
	zero = zero || slices.ContainsFunc(c.Placement, func(p Placement) bool { return slices.Contains(p.All(), 0) })
	return !zero && c.Groups >= 1 && c.Groups <= MaxGroups && len(c.Placement) == c.Groups &&
		c.ElectionTimeout >= MinElectionTimeout && c.ElectionTimeout <= MaxElectionTimeout
}

// MinTTL returns the shortest TTL that a request may have. It lets a lease survive a failover. It
// is also the shortest max hold, which is the time after which a lease ends even if it is renewed.
func MinTTL(electionTimeout time.Duration) time.Duration { return 4 * electionTimeout }

// ResponseTimeout returns how long a working group may take to respond. It allows
// for one failover, or for one write to a busy disk.
func ResponseTimeout(electionTimeout time.Duration) time.Duration {
	return max(3*electionTimeout, time.Second)
}

// ValidInstance reports whether an instance name is safe to store and to print.
func ValidInstance(name string) bool {
	return len(name) <= statemachine.MaxNameBytes && !strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' })
}

// MemberSession returns the command that opens a member's session. A member has a new owner ID at
// each start, so each crash leaves a session behind. MaxSessions is therefore far above the number
// of members.
func MemberSession(owner statemachine.Owner, node statemachine.NodeID) statemachine.OpenSession {
	return statemachine.OpenSession{Owner: owner, Process: statemachine.Process{Node: node}, MaxSessions: 4096}
}

// OpenBatch returns the log entry for open, whose names must be valid.
func OpenBatch(open statemachine.OpenSession) []byte {
	data, _ := statemachine.AppendBatch(nil, statemachine.Batch{Commands: []statemachine.Command{open}}) // fails only for long names
	return data
}

// LeaderInfo is the last known leader of a group. It may be stale.
type LeaderInfo struct {
	Leader statemachine.NodeID `cbor:"1,keyasint,omitzero"` // 0 if unknown
	Term   uint64              `cbor:"2,keyasint,omitzero"`
}

// Query describes a read.
type Query struct {
	// Linearizable makes the read reflect every entry committed before it
	// began. It requires a quorum.
	Linearizable bool `cbor:"1,keyasint,omitzero"`
	// MinIndex makes the read linearizable if the replica is behind this index.
	MinIndex statemachine.Index `cbor:"2,keyasint,omitzero"`
	// Key is the key to read.
	Key string `cbor:"3,keyasint,omitzero"`
	// MaxWaiters limits the length of each Key.Queue in the result, as does
	// statemachine.MaxListedWaiters.
	MaxWaiters int `cbor:"4,keyasint,omitzero"`
	// RequestID, if set, selects the request for Key that Session made with this request ID,
	// instead of the key itself.
	RequestID string                 `cbor:"5,keyasint,omitzero"`
	Session   statemachine.SessionID `cbor:"6,keyasint,omitzero"`
	// Token, if set, selects the request or delay for Key that has this token.
	Token token.Token `cbor:"7,keyasint,omitzero"`
	// Unchanged, if set, makes the read wait for as long as the key has this Key.Digest. The
	// result may still have that digest, for example if the change was undone meanwhile.
	Unchanged uint64 `cbor:"8,keyasint,omitzero"`

	// List, if set, selects a page of keys instead of Key.
	List *Range `cbor:"9,keyasint,omitzero"`
	// WaitQueues, if set, selects the queues of these requests instead of Key. Package deadlock
	// builds the wait-for graph from them.
	WaitQueues []statemachine.OwnedLease `cbor:"10,keyasint,omitzero"`

	// Policy asks for Result.Policy. It has no effect together with List.
	Policy bool `cbor:"12,keyasint,omitzero"`
}

// Limits on the batches of one session. A batch may exceed MaxBatchBytes by one command.
const (
	MaxInflightBatches = 64
	MaxBatchBytes      = 256 << 10
)

// Limits on queries.
const (
	MaxWatches     = 4096 // concurrent queries of one process with Unchanged set
	MaxPageItems   = 256  // Range.Limit
	MaxPageHolders = 32   // holders of one key in a page; see statemachine.Machine.ShortKeySummary
	MaxWaitQueues  = 4096 // length of Query.WaitQueues
)

// IndexOnly reports whether q reads only the applied index. The router's checks are such queries.
func (q Query) IndexOnly() bool {
	return q.Key == "" && q.List == nil && len(q.WaitQueues) == 0
}

// Valid reports whether q is within the limits.
func (q Query) Valid() bool {
	if q.List != nil && !q.List.valid() {
		return false
	}
	return len(q.Key) <= statemachine.MaxKeyBytes && len(q.RequestID) <= statemachine.MaxRequestIDBytes && len(q.WaitQueues) <= MaxWaitQueues
}

// Range selects a page of the keys in use that have the prefix and are greater than After.
type Range struct {
	Prefix string `cbor:"1,keyasint,omitzero"`
	After  string `cbor:"2,keyasint,omitzero"`
	// Limit is the number of items at which the page ends; see Key.Items. A key is never split, so
	// the last one can exceed the limit.
	Limit int `cbor:"3,keyasint,omitzero"`
}

func (r Range) valid() bool {
	return r.Limit >= 0 && r.Limit <= MaxPageItems && max(len(r.Prefix), len(r.After)) <= statemachine.MaxKeyBytes
}

// page returns the first keys of the range, and reports whether the range has more.
func (r Range) page(m *statemachine.Machine, maxWaiters int) (keys []Key, more bool) {
	next := r.After + "\x00" // the least string that is greater than After
	items := 0
	for name := range m.Keys(max(r.Prefix, next)) {
		if !strings.HasPrefix(name, r.Prefix) {
			break
		}
		if items >= r.Limit {
			return keys, true
		}
		summary, _ := m.ShortKeySummary(name, MaxPageHolders, maxWaiters)
		key := Key{KeySummary: summary}
		if keys == nil {
			keys = make([]Key, 0, r.Limit)
		}
		keys = append(keys, key)
		items += key.Items()
	}
	return keys, false
}

// Result is the result of a Query.
type Result struct {
	// Index is the applied index of the state that was read.
	Index statemachine.Index `cbor:"1,keyasint,omitzero"`
	// Found reports whether the key is in use, or whether the request exists.
	Found bool `cbor:"2,keyasint,omitzero"`
	// Delayed reports that Query.Token is that of a delay.
	Delayed bool `cbor:"8,keyasint,omitzero"`
	// Detached reports that this delay is a detached lock.
	Detached bool `cbor:"11,keyasint,omitzero"`
	// Key is set by a key query.
	Key Key `cbor:"3,keyasint,omitzero"`
	// Position is the request's queue position, starting at 1, or 0 if the request
	// is not queued.
	Position int `cbor:"4,keyasint,omitzero"`

	// Page is set by a List query, in key order. More reports whether the range continues
	// after it.
	Page []Key `cbor:"5,keyasint,omitzero"`
	More bool  `cbor:"6,keyasint,omitzero"`

	WaitQueues []statemachine.WaitQueue `cbor:"7,keyasint,omitzero"`

	// Denied says why the reader's policy does not allow the query. No other field is set then, not
	// even Index. It is no error, because asking again or asking another member would not help.
	Denied string `cbor:"9,keyasint,omitzero"`
	// Policy is the one that the member applies to the reader, or nil; see Query.Policy.
	Policy *policy.Policy `cbor:"10,keyasint,omitzero"`
}

// AdminRequest is the argument of Reader.Admin. At most one of Change, Revoke, Detached, Raise and the Read fields is
// set. If none is, the request asks for a description of the cluster, which is AdminResult.Status.
type AdminRequest struct {
	// Change is a change to commit to the catalog.
	Change catalog.Change `cbor:"1,keyasint,omitzero"`
	// Revoke is a revocation to commit. It needs a replica of the key's group.
	Revoke *statemachine.Revoke `cbor:"2,keyasint,omitzero"`
	// Detached is a change of a detached lock. It needs a replica of the key's group, but no admin certificate.
	Detached *DetachedChange `cbor:"9,keyasint,omitzero"`
	// Raise raises the token counter of a group. It needs a replica of that group.
	Raise *TokenRaise `cbor:"8,keyasint,omitzero"`
	// ReadUsage asks for AdminResult.Usage. It needs a replica and a quorum of its group.
	ReadUsage *UsageRange `cbor:"5,keyasint,omitzero"`
	// ReadConnections asks for AdminResult.Connections. Any member can answer.
	ReadConnections bool `cbor:"6,keyasint,omitzero"`

	// Stale makes the member describe its own copy of the catalog. Otherwise it needs a
	// replica and a quorum of catalog.StorageGroup.
	Stale bool `cbor:"3,keyasint,omitzero"`
}

// TokenRaise asks a group to give all later requests tokens above Counter; see admin.RaiseTokens.
type TokenRaise struct {
	Group   statemachine.GroupID `cbor:"1,keyasint,omitzero"`
	Counter uint64               `cbor:"2,keyasint,omitzero"`
	Force   bool                 `cbor:"3,keyasint,omitzero"`
	By      string               `cbor:"4,keyasint,omitzero"` // the authenticated requester
}

// Check returns a *catalog.Error if no group would accept r.
func (r TokenRaise) Check() error {
	if r.Counter < 1 || r.Counter > statemachine.MaxRaiseCounter {
		return catalog.ErrInvalid.Errorf("the token is %d: must be 1 to %d; a higher fence must be reset", r.Counter, statemachine.MaxRaiseCounter)
	}
	return nil
}

// AdminResult is the result of Reader.Admin. It has either Refused, or the field that the request
// asks for. It is zero after a change or a revocation.
type AdminResult struct {
	Status      catalog.Status       `cbor:"1,keyasint,omitzero"`
	Refused     *catalog.Error       `cbor:"2,keyasint,omitzero"`
	Usage       []statemachine.Usage `cbor:"3,keyasint,omitzero"` // at most MaxPageUsage
	Connections []Connections        `cbor:"4,keyasint,omitzero"`
}

// Key is the state of a key that has a holder or waiters.
type Key struct {
	statemachine.KeySummary `cbor:"1,keyasint,omitzero"`
	// Remaining estimates the time until the first lease expires if it is not
	// renewed. If there is no lease and Holders[0] is a detached lock, it is the time until that ends.
	// It may be negative.
	Remaining time.Duration `cbor:"2,keyasint,omitzero"`
}

// Items returns the size of k in a page, which is the number of its listed holders and waiters. A
// key that lists neither counts as one.
func (k Key) Items() int { return max(1, len(k.Holders)+len(k.Queue)) }

// FirstLease returns the first holder that is not a delay, or false if there is none. A delay is
// an ended lease whose minimum hold, lock-delay or detached lock still keeps the key locked.
func (k Key) FirstLease() (statemachine.Holder, bool) {
	for _, h := range k.Holders {
		if h.Delay == 0 {
			return h, true
		}
	}
	return statemachine.Holder{}, false
}

// Digest returns a nonzero hash of the holders, which is the same on all replicas.
func (k Key) Digest() uint64 {
	data := binary.AppendUvarint(nil, uint64(k.Unlisted))
	for _, h := range k.Holders {
		// Hash CacheRecalled as CacheActive. A recall only asks a session to give up its cached
		// lease. The holder stays the same, so a watch must not see a change.
		cache := min(h.Cache, statemachine.CacheActive)
		data = strconv.AppendBool(append(binary.AppendUvarint(data, uint64(h.Token)), byte(h.Delay), byte(cache)), h.Revoked)
	}
	sum := sha256.Sum256(data)
	return binary.BigEndian.Uint64(sum[:]) | 1 // a zero Query.Unchanged means "do not wait"
}

// Eval runs q against m. It leaves Key.Remaining unset, because the state machine has no
// clock. It also ignores Unchanged, because waiting would block the apply loop.
func (q Query) Eval(m *statemachine.Machine) Result {
	r := Result{Index: m.Meta().Applied}
	switch {
	case q.List != nil:
		r.Page, r.More = q.List.page(m, q.MaxWaiters)
	case len(q.WaitQueues) > 0:
		r.WaitQueues = m.WaitQueues(q.WaitQueues)
	case q.Token != 0:
		r.Found, r.Delayed, r.Detached = m.HasToken(q.Key, q.Token)
	case q.RequestID != "":
		var id statemachine.LeaseID
		id, r.Found = m.FindRequest(q.Key, q.Session, q.RequestID)
		r.Position, _ = m.Position(id)
	default:
		r.Key.KeySummary, r.Found = m.KeySummary(q.Key, q.MaxWaiters)
	}
	return r
}

// Health describes the node's disk and its connections to other members.
type Health struct {
	Incarnation    uint64 // the start counter of the store
	StoresReplaced uint64 // how often this process has continued with an empty store
	Clients        int    // connected clients
	DiskFreeBytes  uint64 // 0 if unknown
	Slow           bool   // the node is much slower than its peers
	Admitted       bool   // the node may exchange Raft messages
	Spare          bool   // the cluster has no need for the node as a member
	MemberErr      error  // why Admitted and Spare are false
	StorageErr     error  // why the replicas have stopped; wraps ErrStorageFailed
	Outage         string // see catalog.Decider.Outage
	CatchUpErr     error  // what the node's replicas have waited for since they started, or nil
	Peers          []Peer // sorted by ID
}

// Peer is the result of the last attempt to connect to a member.
type Peer struct {
	Node      statemachine.NodeID
	Name      string // empty if unknown
	Address   string
	Reachable bool
	Listed    bool // the seeds of this process lead to Address; set only on a node
	Err       error
}

// PeersToReport returns the peers whose errors are worth showing to a person. During an outage it omits those that
// have left the seeds and do not respond, because they were probably deleted.
func (h Health) PeersToReport() []Peer {
	gone := func(p Peer) bool { return h.Outage != "" && !p.Listed && !RejectsWorkingPeer(p.Err) }
	return slices.DeleteFunc(slices.Clone(h.Peers), gone)
}

// GroupStatus is the state of a local replica.
type GroupStatus struct {
	LeaderInfo
	Meta           statemachine.Meta
	Stats          statemachine.Stats
	Traffic        statemachine.Traffic
	ActiveSessions int // those that have requests
}
