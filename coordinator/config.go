package coordinator

import (
	"cmp"
	"log/slog"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/hostport"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// NodeID identifies a member of the cluster. IDs range from 1 to 2³²−1.
type NodeID uint64

// Defaults for [Config], [Limits] and [ClientLimits].
const (
	DefaultGroups                    = 1
	DefaultTTL                       = 15 * time.Second
	DefaultMaxTTL                    = 10 * time.Minute
	DefaultElectionTimeout           = time.Second
	DefaultSingleNodeElectionTimeout = 100 * time.Millisecond

	DefaultMaxKeys       = 64
	DefaultMaxWaiters    = 10_000
	DefaultMaxRequests   = 1_000_000
	DefaultMaxCachedKeys = 4096

	DefaultMaxClientConnections = 8192
	DefaultMaxClientSessions    = 4096
	DefaultMaxClientBytes       = 1 << 30
)

// Config configures a member. A single node needs only Dir. A multi-node cluster
// also needs Cluster, NodeID, Peers and TLS. For other fields, the zero value
// selects the default.
//
// Groups, Replicas, MaxTTL, Epoch, Recover and the IDs in Peers form the bootstrap
// config, which must be the same on all members of a new cluster. Afterwards, members
// use the values that the cluster has stored.
type Config struct {
	// Dir is the data directory, which must be on a persistent local disk. Open
	// creates it if necessary and locks it. Open resolves a relative path once, so
	// a later change of the working directory has no effect. Never start a node from
	// a copy or a backup of a data directory.
	Dir string

	// Cluster is the cluster's name: 1 to 64 ASCII letters, digits, hyphens,
	// underscores and dots. A dot cannot be first, last or next to another dot.
	Cluster string

	// NodeID is this node's key in Peers. If Peers is empty, the default is 1.
	NodeID NodeID

	// Peers maps node IDs, including this node's, to distinct host:port addresses. Host
	// names are resolved on every dial.
	//
	// For a new cluster, it lists all members: 1, or 3 to 64. A node that joins lists itself
	// and at least one member. Peers need not be updated when the membership changes, but
	// its addresses are tried first. To change this node's address, change its own entry.
	//
	// If Peers is empty, the node runs alone and does not use the network. To serve clients
	// from a single member, or to add members to it, list that member and set TLS.
	Peers map[NodeID]string

	// Join prevents a node with an empty data directory from bootstrapping a cluster. Set it
	// on all members once the cluster exists. Otherwise, if every node in Peers loses its
	// disk, those nodes start a new cluster that repeats old fencing tokens.
	Join bool

	// TLS configures mutual authentication with peers and clients. For local
	// development, transport.Insecure disables it; any process that can reach the port
	// can then impersonate a node.
	TLS transport.TLS

	// Listen is the host:port to listen on. The default is this node's port in
	// Peers on all interfaces. If its address in Peers is a loopback IP, the
	// default is that address.
	Listen string

	// Groups is the number of Raft groups that keys are sharded over, from 1 to
	// 256. More groups can use more CPU cores and confine a stall to fewer keys.
	// Fewer groups put more requests in each log entry and are faster on small
	// machines. The default is 1.
	Groups int

	// Replicas is the number of members that store each group: 3, 5 or 7. A group tolerates
	// the failure of fewer than half of them. With more members than Replicas, each member
	// carries only part of the load. The default, 0, uses every member, up to 7.
	Replicas int

	// MaxTTL is the longest TTL that any process may request, up to 24 hours. A recovery
	// waits about this long, plus up to a minute, before it grants locks. The default is
	// 10 minutes. If it is below DefaultTTL, also set TTL on all members and clients.
	MaxTTL time.Duration

	// Epoch sets the high bits of every fencing token, from 0 to 1023. Raise it only
	// together with Recover. A node joins only a cluster whose epoch is at least this
	// value; Status.Epoch has the value in use.
	Epoch uint64

	// Recover replaces a cluster that has permanently lost a quorum. It cannot be combined
	// with Join.
	Recover *Recovery

	// TTL is the time to live of leases acquired without WithTTL, from
	// 4 × ElectionTimeout to MaxTTL. The default is 15 seconds.
	TTL time.Duration

	// ElectionTimeout controls failover: followers start an election after 0.9 to
	// 1.9 times this duration without contact with the leader. Shorter values use
	// more CPU and can cause needless elections on slow disks. If the leader's process
	// exits and its host refuses connections, the election starts at once.
	//
	// It must be a multiple of 50 ms from 100 ms to 1 minute, and the same on all
	// nodes. The default is 1 second, or 100 ms for a node without a network.
	ElectionTimeout time.Duration

	// Limits bounds the size and number of requests.
	Limits Limits

	// ClientLimits bounds the resources that clients can use on the members.
	ClientLimits ClientLimits

	// Logger receives log records from Raft, storage and the transport. If nil,
	// logging is disabled.
	//
	// The handler runs on a dedicated goroutine, so it cannot stall the node. If
	// it falls 1,024 records behind, further records are dropped and counted in
	// Status.DroppedLogRecords. Close waits up to 1 second for pending records.
	Logger *slog.Logger

	// Observers receive events about requests, leases and groups. Packages logs,
	// metrics, tracing and dashboard provide implementations.
	Observers []Observer
}

// Recovery replaces a cluster with a new one whose fencing tokens are higher. Use it
// after a permanent loss of quorum, or to change Groups, Replicas or MaxTTL. All leases
// and queue positions are lost. See docs/operations.md for the procedure.
//
// Start every member of the new cluster with the same Recovery and with an Epoch above
// any used before. Each survivor permanently leaves the old cluster in Open. Once the
// new cluster exists, the setting has no further effect.
type Recovery struct {
	// From is the ID of the old cluster.
	From ClusterID

	// Lost lists the old members whose data directories are lost or unused, including
	// those that restart with the same ID and an empty directory. They must never run with
	// the old directories again. Palisade cannot check this: if a majority of the old
	// cluster keeps running, a key can have two holders, and only fencing protects the resource.
	Lost []NodeID

	// Wait is how long the new cluster waits for old leases to expire before it grants locks.
	// The default and minimum is 1.05 × (MaxTTL + min(MaxTTL, 1 minute)) of the old cluster,
	// which allows for lock-delays and clock drift.
	// If no member survives, Config.MaxTTL is used instead; set Wait if the old
	// value was higher.
	Wait time.Duration

	// HoldersStopped declares that no process still relies on a lease from the old cluster.
	// The default and minimum of Wait are then zero.
	HoldersStopped bool
}

// Limits bounds the requests that a process makes. Zero fields select the defaults.
type Limits struct {
	// MaxKeys is the maximum number of keys in one request, from 1 to 128. The
	// default is 64.
	MaxKeys int

	// MaxWaiters is the queue length at which this process's requests for a key fail
	// with ErrQueueFull. Waiters from all processes count. The default is 10,000.
	MaxWaiters int

	// MaxRequests is the maximum number of held leases and waiting requests in this
	// process. Further requests fail with ErrQueueFull. The default is 1,000,000.
	MaxRequests int

	// MaxCachedKeys is the maximum number of idle leases that WithCache keeps in each group. At
	// the limit, the lease closest to its timeout is released. A client also releases a group's
	// idle leases when it reaches its share of ClientLimits.MaxBytes. The default is 4,096.
	MaxCachedKeys int
}

// ClientLimits protects members from their clients. Use the same values on all
// members. Zero fields select the defaults.
type ClientLimits struct {
	// MaxConnections limits the client connections of this member. Each client makes
	// at most one. Clients with the same name can together use at most half of the
	// capacity that other clients are not using. The default is 8,192.
	//
	// The value is capped at a third of the process's open file limit (RLIMIT_NOFILE).
	MaxConnections int

	// MaxSessions limits the number of clients that hold or wait for locks in one
	// group. Requests from further clients fail with ErrQueueFull. The default is
	// 4,096.
	MaxSessions int

	// MaxBytes limits the memory for the leases and waiters of all clients, and is
	// divided equally among the groups. One client can use at most half of the capacity
	// that other clients are not using. Further requests fail with ErrQueueFull.
	//
	// A request counts as 256 bytes, plus 128 per key, plus the length of its keys,
	// ID and metadata. The default is 1 GiB.
	MaxBytes int
}

const (
	electionTimeoutStep = 50 * time.Millisecond

	// Placeholders for the cluster name and address when Peers is empty. They are
	// stored in the data directory.
	singleNodeCluster = "single"
	singleNodeAddress = "single:1"
)

func (c Config) withDefaults() Config {
	c.Peers = maps.Clone(c.Peers)
	if len(c.Peers) == 0 {
		c.NodeID = cmp.Or(c.NodeID, 1)
		c.Cluster = cmp.Or(c.Cluster, singleNodeCluster)
		c.Peers = map[NodeID]string{c.NodeID: singleNodeAddress}
	}
	if !c.listens() {
		c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultSingleNodeElectionTimeout)
	} else {
		c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultElectionTimeout)
		c.Listen = cmp.Or(c.Listen, c.defaultListen())
	}
	c.MaxTTL = cmp.Or(c.MaxTTL, DefaultMaxTTL)
	c.Groups = cmp.Or(c.Groups, DefaultGroups)
	c.ClientLimits.MaxConnections = cmp.Or(c.ClientLimits.MaxConnections, DefaultMaxClientConnections)
	c.ClientLimits.MaxSessions = cmp.Or(c.ClientLimits.MaxSessions, DefaultMaxClientSessions)
	c.ClientLimits.MaxBytes = cmp.Or(c.ClientLimits.MaxBytes, DefaultMaxClientBytes)
	return c.withCommonDefaults()
}

// withCommonDefaults fills in the fields that ClientConfig also has.
func (c Config) withCommonDefaults() Config {
	c.Observers = slices.Clone(c.Observers)
	c.TTL = cmp.Or(c.TTL, DefaultTTL)
	c.Limits.MaxKeys = cmp.Or(c.Limits.MaxKeys, DefaultMaxKeys)
	c.Limits.MaxWaiters = cmp.Or(c.Limits.MaxWaiters, DefaultMaxWaiters)
	c.Limits.MaxRequests = cmp.Or(c.Limits.MaxRequests, DefaultMaxRequests)
	c.Limits.MaxCachedKeys = cmp.Or(c.Limits.MaxCachedKeys, DefaultMaxCachedKeys)
	return c
}

// listens reports whether the member accepts connections.
func (c Config) listens() bool {
	return len(c.Peers) > 1 || c.TLS != (transport.TLS{}) && c.Peers[c.NodeID] != singleNodeAddress
}

// Time limits for the steps of Close, in election timeouts.
const (
	closeSessionTimeouts = 2
	resignTimeouts       = 1
)

const (
	// storageStopTimeout is the time that Close allows for stopping the replicas and
	// closing their storage.
	storageStopTimeout = 29 * time.Second
	// closeMargin is the time that Close has to return after its timeout has expired.
	closeMargin = time.Second
)

// stopTimeout returns how long Close waits for all of its steps together.
func stopTimeout(election time.Duration) time.Duration {
	return (closeSessionTimeouts+resignTimeouts)*election + storageStopTimeout
}

// defaultListen returns "" if the node's entry in Peers is missing or malformed.
func (c Config) defaultListen() string {
	host, port, err := net.SplitHostPort(c.Peers[c.NodeID])
	if err != nil {
		return ""
	}
	if net.ParseIP(host).IsLoopback() {
		return c.Peers[c.NodeID]
	}
	return ":" + port
}

// validate reports every problem in c. Defaults must already be applied.
func (c Config) validate() error {
	var p problems
	if c.Dir == "" {
		p.addf("Dir is missing")
	}
	c.validatePeers(&p)
	c.validateBootstrap(&p)
	if d := c.ElectionTimeout; d < protocol.MinElectionTimeout || d > protocol.MaxElectionTimeout || d%electionTimeoutStep != 0 {
		p.addf("ElectionTimeout is %v: must be %v to %v in steps of %v", d, protocol.MinElectionTimeout, protocol.MaxElectionTimeout, electionTimeoutStep)
	}
	if l := c.ClientLimits; min(l.MaxConnections, l.MaxSessions, l.MaxBytes) < 1 {
		p.addf("ClientLimits is %+v: all limits must be positive", l)
	}
	c.validateCommon(&p, c.ElectionTimeout)
	if len(c.Peers) > 1 || c.TLS != (transport.TLS{}) {
		if err := c.TLS.Check(c.Cluster, uint64(c.NodeID)); err != nil {
			p = append(p, err)
		}
	}
	return p.err("Open")
}

func (c Config) validateBootstrap(p *problems) {
	if c.Epoch > token.MaxEpoch {
		p.addf("Epoch is %d: must be at most %d", c.Epoch, uint64(token.MaxEpoch))
	}
	if c.Groups < 1 || c.Groups > protocol.MaxGroups {
		p.addf("Groups is %d: must be 1 to %d", c.Groups, protocol.MaxGroups)
	}
	if !slices.Contains([]int{0, 3, 5, 7}, c.Replicas) {
		p.addf("Replicas is %d: must be 3, 5 or 7, or 0 for every member", c.Replicas)
	}
	if c.MaxTTL < 0 || c.MaxTTL > protocol.MaxTTL {
		p.addf("MaxTTL is %v: must be positive and at most %v", c.MaxTTL, protocol.MaxTTL)
	}
	r := c.Recover
	if r == nil {
		return
	}
	if c.Join {
		p.addf("Join and Recover are both set: clear Join until the recovery has finished")
	}
	if r.From == 0 {
		p.addf("Recover.From is missing: use the cluster ID from `palisadectl status` or from a member's log")
	}
	if r.Wait < 0 {
		p.addf("Recover.Wait is %v: must not be negative", r.Wait)
	}
	if c.Epoch == 0 {
		p.addf("Epoch is 0: a recovery needs a higher epoch than any used before")
	}
	if len(c.Peers) == 2 {
		p.addf("Peers has 2 members: a recovered cluster needs 1 or at least 3")
	}
}

// bootstrap returns the bootstrap config in canonical form.
func (c Config) bootstrap() catalog.Bootstrap {
	b := catalog.Bootstrap{
		Settings: catalog.Settings{Epoch: c.Epoch, Replicas: c.Replicas, MaxTTL: c.MaxTTL},
		Members:  convertIDs[catalog.NodeID](slices.Sorted(maps.Keys(c.Peers))),
		Groups:   c.Groups,
	}
	if r := c.Recover; r != nil {
		lost := convertIDs[catalog.NodeID](slices.Compact(slices.Sorted(slices.Values(r.Lost))))
		b.Recover = catalog.Recovery{From: catalog.ClusterID(r.From), Lost: lost, Wait: r.Wait, HoldersStopped: r.HoldersStopped}
	}
	return b
}

// validateCommon checks the fields that ClientConfig also has.
func (c Config) validateCommon(p *problems, electionTimeout time.Duration) {
	if c.Cluster == "" {
		p.addf("Cluster is missing: it is required with Peers or Seeds")
	} else if _, err := transport.NodeURI(c.Cluster, 1); err != nil {
		p.addf("Cluster: %w", err)
	}
	validateTTL(p, c.TTL, electionTimeout, cmp.Or(c.MaxTTL, protocol.MaxTTL))
	if c.Limits.MaxKeys < 1 || c.Limits.MaxKeys > statemachine.MaxClaims {
		p.addf("Limits.MaxKeys is %d: must be 1 to %d", c.Limits.MaxKeys, statemachine.MaxClaims)
	}
	if c.Limits.MaxWaiters < 1 {
		p.addf("Limits.MaxWaiters is %d: must be positive", c.Limits.MaxWaiters)
	}
	if c.Limits.MaxCachedKeys < 1 {
		p.addf("Limits.MaxCachedKeys is %d: must be positive", c.Limits.MaxCachedKeys)
	}
	if c.Limits.MaxRequests < 1 {
		p.addf("Limits.MaxRequests is %d: must be positive", c.Limits.MaxRequests)
	}
	for i, o := range c.Observers {
		if o == nil {
			p.addf("Observers[%d] is nil", i)
		}
	}
}

func validateTTL(p *problems, ttl, electionTimeout, maxTTL time.Duration) {
	if shortest := protocol.MinTTL(electionTimeout); ttl < shortest || ttl > maxTTL {
		p.addf("TTL is %v: must be %v (4 election timeouts) to %v (Config.MaxTTL)", ttl, shortest, maxTTL)
	}
}

func (c Config) validatePeers(p *problems) {
	if len(c.Peers) > catalog.MaxMembers {
		p.addf("Peers has %d members: must be at most %d", len(c.Peers), catalog.MaxMembers)
	}
	if c.NodeID == 0 {
		p.addf("NodeID is missing: it is required with Peers")
	} else if _, ok := c.Peers[c.NodeID]; !ok {
		p.addf("NodeID %d is not in Peers", c.NodeID)
	}
	seen := map[hostport.Address]NodeID{}
	for _, id := range slices.Sorted(maps.Keys(c.Peers)) {
		if id < 1 || id > catalog.MaxNodeID {
			p.addf("Peers has a node %d: IDs must be 1 to %d", id, uint64(catalog.MaxNodeID))
		}
		addr, err := hostport.ParsePeer(c.Peers[id])
		if err != nil {
			p.addf("Peers[%d]: address %q: %w", id, truncate(c.Peers[id]), err)
			continue
		}
		if other, ok := seen[addr]; ok {
			p.addf("Peers[%d] and Peers[%d] have the same address %v", other, id, addr)
		}
		seen[addr] = id
	}
	if c.Listen == "" || c.Listen == c.defaultListen() {
		return // already validated as part of Peers
	}
	if !c.listens() {
		p.addf("Listen is %s, but a single node has no network unless Peers and TLS are set", c.Listen)
	}
	if _, err := hostport.Parse(c.Listen); err != nil {
		p.addf("Listen: address %q: %w", truncate(c.Listen), err)
	}
}
