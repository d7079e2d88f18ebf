package member

import (
	"cmp"
	"iter"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/hostport"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/transport"
)

// Defaults for [Config] and [ClientLimits].
const (
	DefaultSize                      = 3
	DefaultReplaceAfter              = catalog.DefaultReplaceAfter // 30 seconds
	DefaultGroups                    = 4
	DefaultMaxTTL                    = time.Minute
	DefaultElectionTimeout           = protocol.DefaultElectionTimeout // 1 second
	DefaultSingleNodeElectionTimeout = 100 * time.Millisecond

	DefaultMaxClientConnections = 8192
	DefaultMaxClientSessions    = 8192
	DefaultMaxClientBytes       = 1 << 30
	DefaultMaxClientWatches     = 32768
)

// Config configures a process that can be a member. All processes of a cluster can have the same one:
//
//	member.Config{Dir: dir, Cluster: "shop", Seeds: []string{"shop-peers:7400"}, TLS: tls}
//
// A single node needs only Dir and a Size of 1. To choose the members yourself, set NodeID and Peers instead
// of Seeds. For other fields, the zero value selects the default.
//
// Groups, Replicas, MaxTTL, Size and the IDs in Peers form the bootstrap
// config, which must be the same on all members of a new cluster. Afterwards, members
// use the values that the cluster has stored. Only a recovery changes the first three;
// see package admin.
type Config struct {
	// Dir is the data directory, which should be on a local disk. Open
	// creates it if necessary and locks it. The application may keep its own files there: Palisade
	// changes only entries whose names begin with "palisade." or "palisade-". Open resolves a relative path once, so
	// a later change of the working directory has no effect. Never start a node from
	// a copy or a backup of a data directory.
	Dir string

	// Cluster is the cluster's name: 1 to 64 ASCII letters, digits, hyphens,
	// underscores and dots. A dot cannot be first, last or next to another dot.
	Cluster string

	// Seeds are the host:port addresses at which this process finds the others. A name may resolve to many
	// addresses, as that of a headless Service does. Together they must lead to every process that has this
	// configuration, ready or not, and not through a load balancer.
	//
	// The first Size processes become members, and any others spares. A spare takes locks through the members,
	// and replaces one that stops, fails or becomes unreachable. A new cluster starts only when every address
	// answers, and none of those processes has been part of a cluster.
	Seeds []string

	// Name identifies a process with Seeds in the cluster's status: up to 63 letters, digits, '.', '_' or '-'.
	// It need not be unique, and may change. The default is the first label of the host name.
	Name string

	// ReplaceAfter is how long a member with Seeds must be unreachable before a spare replaces it: at least
	// 5 election timeouts. The cluster uses the highest value among its running members. The default is
	// 30 seconds, or that minimum if it is longer.
	ReplaceAfter time.Duration

	// NodeID is this node's key in Peers. A single node has the default 1. With Seeds, it must be zero:
	// the node draws a random ID, which it keeps in Dir.
	NodeID coordinator.NodeID

	// Peers maps node IDs, including this node's, to distinct host:port addresses. Host
	// names are resolved again in the background, so their IP addresses may change.
	//
	// For a new cluster, it lists all members: 1, or 3 to 64. A node that joins lists itself
	// and at least one member. Peers need not be updated when the membership changes, but
	// its addresses are tried first. To change this node's address, change its own entry.
	//
	// If Peers and Seeds are empty, Size must be 1, and the node does not use the network. To serve clients
	// from a single member, or to add members to it, list that member and set TLS.
	Peers map[coordinator.NodeID]string

	// Size is the number of members with which a new cluster starts: 1, or 3 to 64. With Seeds, the default is
	// 3, and only admin.Resize changes it later. Otherwise it must match Peers, unless Join is set.
	//
	// No spare can replace a sole member, so that needs a persistent disk.
	// The default is never 1: a process that runs alone must say so. Otherwise each replica of a service whose
	// Seeds are missing would start a cluster of its own, and all would grant the same keys.
	Size int

	// Join prevents a node with an empty data directory from bootstrapping a cluster.
	//
	// It is optional while Peers lists the members. A node with an empty directory joins any
	// running cluster that it reaches, and bootstraps only if every node in Peers is empty.
	// Set Join once a majority of some group is outside this node's Peers. Otherwise, if the
	// nodes in Peers lose their disks, they could start a second cluster beside the first.
	// admin.Describe and palisadectl status warn of this. A node whose Peers has two
	// entries can only join, and must set Join.
	Join bool

	// TLS configures mutual authentication with peers and clients. For local
	// development, transport.Insecure disables it; any process that can reach the port
	// can then impersonate a node.
	TLS transport.TLS

	// Listen is the host:port to listen on. The default is the port of the first seed, or this node's port in
	// Peers, on all interfaces. If its address in Peers is a loopback IP, the
	// default is that address.
	Listen string

	// Advertise is the host:port that this member gives to its peers and clients. With Seeds, the default is
	// Listen if that has a host, or else the seed's address at which the process reaches itself, or else its
	// local address towards another process. Set it if none of these works, for example behind NAT.
	//
	// With Peers, the default is its address there. If a member keeps its name but gets a new IP address at each start, as in a
	// Kubernetes StatefulSet, set Advertise to that IP address. The others then reach the member as
	// soon as it has connected to one of them, while their DNS caches still have the old address.
	Advertise string

	// Groups is the number of Raft groups that keys are sharded over, from 1 to
	// 32. Groups apply their logs in parallel, and can be stored on different members.
	// For the most capacity, use the largest number of members that you expect,
	// divided by Replicas. Further groups put fewer requests in each log entry, which
	// can lower the throughput of a small machine. The default is 4.
	Groups int

	// Replicas is the number of members that store each group: 3, 5 or 7. A group tolerates
	// the failure of fewer than half of them. With more members than Replicas, each member
	// carries only part of the load. The default, 0, uses every member, up to 7.
	Replicas int

	// Zone names the failure domain of this member, such as an availability zone or a rack: up to 63
	// letters, digits, '.', '_' or '-'. The cluster spreads the replicas of each group over as many
	// zones as it can, and admin.Describe warns of the groups that the loss of one zone would
	// stop. Zone may change at a restart. A member without one, the default, counts as a zone of its own.
	Zone string

	// MaxTTL is the longest TTL that any process may request, up to 24 hours. Leases are
	// renewed, so it does not limit how long a lock is held. The default is 1 minute.
	// A recovery grants no locks for 1.05 × (MaxTTL + min(MaxTTL, 1 minute)).
	// If it is below coordinator.DefaultTTL, also set TTL on all members and clients.
	MaxTTL time.Duration

	// TTL is the time to live of leases acquired without WithTTL, from
	// 4 × ElectionTimeout to MaxTTL. The default is 15 seconds.
	TTL time.Duration

	// ElectionTimeout controls failover: followers start an election after 0.9 to
	// 1.9 times this duration without contact with the leader. Shorter values use
	// more CPU and can cause needless elections on slow disks. If the leader's process
	// exits and its host refuses connections, the election starts at once. It also starts if
	// nothing arrives from the leader for 0.18 times this duration, but at least 180 ms, plus two
	// round trips. Raise it if healthy members pause for more than 0.11 times this duration.
	//
	// It must be a multiple of 50 ms from 100 ms to 1 minute, and the same on all
	// nodes. The default is 1 second, or 100 ms for a node without a network. A member whose
	// value differs from most others logs a warning, and admin.Describe reports it.
	ElectionTimeout time.Duration

	// Limits bounds the size and number of requests.
	Limits coordinator.Limits

	// ClientLimits bounds the resources that clients can use on the members.
	ClientLimits ClientLimits

	// Logger receives log records from Raft, storage and the transport. While the node
	// is not ready after its start, Logger gets a warning that says what it waits for: first after
	// 3 seconds, or 10 if all peers are reachable, and eventually once a minute.
	//
	// If Logger is nil, warnings and errors go to slog.Default(). To disable logging, use
	// slog.New(slog.DiscardHandler).
	//
	// The handler runs on a dedicated goroutine, so it cannot stall the node. If
	// it falls 1,024 records behind, further records are dropped and counted in
	// Status.DroppedLogRecords. Close waits up to 1 second for pending records.
	Logger *slog.Logger

	// Observers receive events about requests, leases and groups. Packages logs,
	// metrics, tracing and dashboard provide implementations, and package observe
	// installs the usual ones in one call.
	Observers []coordinator.Observer
}

// ClientLimits protects members from their clients. Use the same values on all
// members. Zero fields select the defaults.
type ClientLimits struct {
	// MaxConnections limits the client connections of this member. Each client makes
	// at most one. Clients of one tenant can together use at most half of the
	// capacity that other tenants are not using, and a sixteenth always remains for admins.
	// The default is 8,192.
	//
	// The value is capped at a third of the process's open file limit (RLIMIT_NOFILE).
	MaxConnections int

	// MaxSessions limits the number of clients that hold or wait for locks in one group. Clients
	// of one tenant can together use at most half of the capacity that other tenants are not
	// using. Requests from further clients fail with ErrQueueFull. The default is 8,192, which
	// allows 4,096 clients of one tenant.
	//
	// If ordinary clients use all of MaxSessions or MaxBytes, admins can use another sixteenth.
	MaxSessions int

	// MaxBytes limits the memory for the leases and waiters of all clients, and for the minimum
	// holds and lock-delays that outlast their leases. It is divided equally among the groups, so
	// keys with one hash tag can use only their group's part. Clients of one tenant can
	// together use at most half of the capacity that other tenants are not using. Further requests
	// fail with ErrQueueFull.
	//
	// The minimum holds and lock-delays that members leave have a separate limit of the same
	// size, which members share by the same rule.
	//
	// A request counts as 256 bytes, plus 128 per key, plus the length of its keys,
	// ID and metadata. One that outlasts its lease takes about twice as much memory.
	// The default is 1 GiB.
	MaxBytes int

	// MaxWatches limits the watches of clients on this member. Each takes about 8 KiB. Clients
	// of one tenant can together use at most half of the capacity that other tenants are not
	// using, and a sixteenth always remains for admins. A further Watch ends with ErrQueueFull.
	// The default is 32,768.
	MaxWatches int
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
	c.Seeds = slices.Clone(c.Seeds)
	if len(c.Peers) == 0 && !c.hasSeeds() {
		c.NodeID = cmp.Or(c.NodeID, 1)
		c.Cluster = cmp.Or(c.Cluster, singleNodeCluster)
		c.Peers = map[coordinator.NodeID]string{c.NodeID: singleNodeAddress}
	}
	if !c.listens() {
		c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultSingleNodeElectionTimeout)
	} else {
		c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultElectionTimeout)
		c.Listen = cmp.Or(c.Listen, c.defaultListen())
	}
	if !c.hasSeeds() {
		c.Name = "" // the node ID names the member
	} else {
		c.Size = cmp.Or(c.Size, DefaultSize)
		c.Name = cmp.Or(c.Name, defaultName())
		c.ReplaceAfter = cmp.Or(c.ReplaceAfter, max(DefaultReplaceAfter, catalog.ReplaceElections*c.ElectionTimeout))
		if _, err := hostport.ParsePeer(c.Listen); err == nil {
			c.Advertise = cmp.Or(c.Advertise, c.Listen)
		}
	}
	if addr, err := hostport.ParsePeer(c.Advertise); err == nil {
		c.Advertise = addr.String() // without brackets around an IPv4 address
	}
	c.MaxTTL = cmp.Or(c.MaxTTL, DefaultMaxTTL)
	c.Groups = cmp.Or(c.Groups, DefaultGroups)
	c.ClientLimits.MaxConnections = cmp.Or(c.ClientLimits.MaxConnections, DefaultMaxClientConnections)
	c.ClientLimits.MaxSessions = cmp.Or(c.ClientLimits.MaxSessions, DefaultMaxClientSessions)
	c.ClientLimits.MaxBytes = cmp.Or(c.ClientLimits.MaxBytes, DefaultMaxClientBytes)
	c.ClientLimits.MaxWatches = cmp.Or(c.ClientLimits.MaxWatches, DefaultMaxClientWatches)
	return c
}

func (c Config) hasSeeds() bool { return len(c.Seeds) > 0 }

// defaultName returns the first label of the host name, or "" if that is not a valid name.
func defaultName() string {
	host, err := hostname()
	name, _, _ := strings.Cut(host, ".")
	if err != nil || catalog.CheckZone(name) != nil {
		return ""
	}
	return name
}

// listens reports whether the member accepts connections.
func (c Config) listens() bool {
	return c.hasSeeds() || len(c.Peers) > 1 || c.TLS != (transport.TLS{}) && c.Peers[c.NodeID] != singleNodeAddress
}

// defaultListen returns "" if the first seed, or the node's entry in Peers, is missing or malformed.
func (c Config) defaultListen() string {
	if c.hasSeeds() {
		if _, port, err := net.SplitHostPort(c.Seeds[0]); err == nil {
			return ":" + port
		}
	}
	host, port, err := net.SplitHostPort(c.Peers[c.NodeID])
	if err != nil {
		return ""
	}
	if net.ParseIP(host).IsLoopback() {
		return c.Peers[c.NodeID]
	}
	return ":" + port
}

// common returns the fields that coordinator.ClientConfig also has.
func (c Config) common() coordinator.ClientConfig {
	return coordinator.ClientConfig{
		Cluster:   c.Cluster,
		TLS:       c.TLS,
		TTL:       c.TTL,
		Limits:    c.Limits,
		Logger:    c.Logger,
		Observers: c.Observers,
	}
}

// validate returns every problem in the fields that coordinator.ClientConfig lacks. Defaults
// must already be applied.
func (c Config) validate() []error {
	var check setting.Checker
	c.check(&check)
	return check.Problems
}

// check is like validate, but adds the problems to a Checker.
func (c Config) check(check *setting.Checker) {
	if c.Dir == "" {
		check.Addf("%v is missing: set it to a directory on a local disk", setting.Dir)
	}
	c.checkSeeds(check)
	c.checkPeers(check)
	c.checkSize(check)
	c.checkBootstrap(check)
	if err := catalog.CheckZone(c.Zone); err != nil {
		check.Addf("%v is %v", setting.Zone, err)
	}
	if d := c.ElectionTimeout; d < protocol.MinElectionTimeout || d > protocol.MaxElectionTimeout || d%electionTimeoutStep != 0 {
		check.Addf("%v is %v: must be %v to %v in steps of %v",
			setting.ElectionTimeout, d, protocol.MinElectionTimeout, protocol.MaxElectionTimeout, electionTimeoutStep)
	}
	check.Positive(setting.MaxClientConnections, c.ClientLimits.MaxConnections)
	check.Positive(setting.MaxClientSessions, c.ClientLimits.MaxSessions)
	check.Positive(setting.MaxClientBytes, c.ClientLimits.MaxBytes)
	check.Positive(setting.MaxClientWatches, c.ClientLimits.MaxWatches)
	needsTLS := c.hasSeeds() || len(c.Peers) > 1 || c.TLS != (transport.TLS{})
	if needsTLS && check.Known(setting.Cert, setting.Cluster) {
		check.AddTLS(c.TLS.Check(c.Cluster))
	}
}

func (c Config) checkSeeds(check *setting.Checker) {
	if !c.hasSeeds() {
		if c.ReplaceAfter != 0 {
			check.Addf("%v requires %v: set that too, or unset it", setting.ReplaceAfter, setting.MemberSeeds)
		}
		return
	}
	for i, seed := range c.Seeds {
		if _, err := hostport.ParsePeer(seed); err != nil {
			check.Addf("%v[%d]: address %.64q: %w", setting.MemberSeeds, i, seed, err)
		}
	}
	if c.NodeID != 0 || len(c.Peers) > 0 || c.Join {
		check.Addf("%v cannot be combined with %v, %v or %v: unset those", setting.MemberSeeds, setting.NodeID, setting.Peers, setting.Join)
	}
	if err := catalog.CheckZone(c.Name); err != nil {
		check.Addf("%v is %v", setting.Name, err)
	}
	if shortest := catalog.ReplaceElections * c.ElectionTimeout; c.ReplaceAfter < shortest {
		check.Addf("%v is %v: must be at least %v (%d election timeouts)", setting.ReplaceAfter, c.ReplaceAfter, shortest, catalog.ReplaceElections)
	}
}

func (c Config) checkSize(check *setting.Checker) {
	switch peers := len(c.Peers); {
	case c.Size != 0 && !catalog.ValidSize(c.Size):
		check.Addf("%v is %d: must be 1, or 3 to %d", setting.Size, c.Size, catalog.MaxMembers)
	case c.Join, c.hasSeeds():
		// Peers does not list the members of a new cluster.
	case peers == 1 && c.Size != 1:
		check.Addf("%v is missing, and %v lists no other member: set one of them, or set %v to 1 to run alone", setting.MemberSeeds, setting.Peers, setting.Size)
	case c.Size != 0 && c.Size != peers:
		check.Addf("%v is %d, but %v has %d members: correct one of them", setting.Size, c.Size, setting.Peers, peers)
	}
}

func (c Config) checkBootstrap(check *setting.Checker) {
	if c.Groups < 1 || c.Groups > protocol.MaxGroups {
		check.Addf("%v is %d: must be 1 to %d", setting.Groups, c.Groups, protocol.MaxGroups)
	}
	if !slices.Contains([]int{0, 3, 5, 7}, c.Replicas) {
		check.Addf("%v is %d: must be 3, 5 or 7, or 0 for every member", setting.Replicas, c.Replicas)
	}
	if c.MaxTTL < 0 || c.MaxTTL > protocol.MaxTTL {
		check.Addf("%v is %v: must be positive and at most %v", setting.MaxTTL, c.MaxTTL, protocol.MaxTTL)
	}
}

// bootstrap returns the bootstrap config in canonical form.
func (c Config) bootstrap() catalog.Bootstrap {
	b := catalog.Bootstrap{
		Settings: catalog.Settings{Replicas: c.Replicas, MaxTTL: c.MaxTTL},
		Members:  sortedIDs(maps.Keys(c.Peers)),
		Groups:   c.Groups,
	}
	if c.hasSeeds() {
		b.Size = c.Size
	}
	return b
}

func (c Config) checkPeers(check *setting.Checker) {
	if len(c.Peers) > catalog.MaxMembers {
		check.Addf("%v has %d members: must be at most %d", setting.Peers, len(c.Peers), catalog.MaxMembers)
	}
	switch _, listed := c.Peers[c.NodeID]; {
	case c.hasSeeds():
	case c.NodeID == 0:
		check.Addf("%v is missing: set it to this node's ID in %s", setting.NodeID, check.Name(setting.Peers))
		check.MarkUnknown(setting.NodeID)
	case !listed:
		check.Addf("%v %d is not in %v: list every member, including this one", setting.NodeID, c.NodeID, setting.Peers)
	}
	seen := map[hostport.Address]coordinator.NodeID{}
	for _, id := range slices.Sorted(maps.Keys(c.Peers)) {
		if id < 1 || id > catalog.MaxNodeID {
			check.Addf("%v has a node %d: IDs must be 1 to %d", setting.Peers, id, uint64(catalog.MaxNodeID))
		}
		addr, err := hostport.ParsePeer(c.Peers[id])
		if err != nil {
			check.Addf("%v[%d]: address %.64q: %w", setting.Peers, id, c.Peers[id], err)
			continue
		}
		if other, ok := seen[addr]; ok {
			check.Addf("%v[%d] and %v[%d] have the same address %v: give each member its own", setting.Peers, other, setting.Peers, id, addr)
		}
		seen[addr] = id
	}
	if c.Advertise != "" {
		addr, err := hostport.ParsePeer(c.Advertise)
		switch other, taken := seen[addr]; {
		case err != nil:
			check.Addf("%v: address %.64q: %w", setting.Advertise, c.Advertise, err)
		case taken && other != c.NodeID:
			check.Addf("%v is the address of node %d in %v: give each member its own", setting.Advertise, other, setting.Peers)
		case !c.listens() && check.Known(setting.Cert):
			check.Addf("%v is %s, but a single node has no network unless %v and TLS are set", setting.Advertise, c.Advertise, setting.Peers)
		}
	}
	if c.Listen == "" || c.Listen == c.defaultListen() {
		return // already validated as part of Peers
	}
	if !c.listens() && check.Known(setting.Cert) {
		check.Addf("%v is %s, but a single node has no network unless %v and TLS are set", setting.Listen, c.Listen, setting.Peers)
	}
	if _, err := hostport.Parse(c.Listen); err != nil {
		check.Addf("%v: address %.64q: %w", setting.Listen, c.Listen, err)
	}
}

// sortedIDs returns the distinct IDs in ascending order.
func sortedIDs(ids iter.Seq[coordinator.NodeID]) (sorted []catalog.NodeID) {
	for _, id := range slices.Compact(slices.Sorted(ids)) {
		sorted = append(sorted, catalog.NodeID(id))
	}
	return sorted
}

// MaxCloseDuration returns an upper bound on the duration of Coordinator.Close:
// 3 election timeouts plus 31 seconds, and with Seeds another 10 election timeouts for the handover. The bound
// holds even if the disk is full or stalled. If no lease is held, Close normally takes well under a second.
//
// Use it to choose a supervisor's kill timeout. In Kubernetes:
//
//	terminationGracePeriodSeconds > preStop + longest lock hold + MaxCloseDuration
func (c Config) MaxCloseDuration() time.Duration {
	c = c.withDefaults()
	const margin = time.Second // for Close to return after its timeout
	var handover time.Duration
	if c.hasSeeds() {
		handover = bridge.HandoverElections * c.ElectionTimeout
	}
	return bridge.DrainTimeout + handover + bridge.StopTimeout(c.ElectionTimeout) + bridge.FlushTimeout + margin
}
