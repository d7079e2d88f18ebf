package coordinator

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// NodeID identifies a member of the cluster. IDs start at 1.
type NodeID uint64

// Defaults for [Config], [Limits] and [ClientLimits].
const (
	DefaultGroups                    = 1
	DefaultTTL                       = 15 * time.Second
	DefaultElectionTimeout           = time.Second
	DefaultSingleNodeElectionTimeout = 100 * time.Millisecond

	DefaultMaxKeys     = 64
	DefaultMaxWaiters  = 10_000
	DefaultMaxRequests = 1_000_000

	DefaultMaxClientConnections = 8192
	DefaultMaxClientSessions    = 4096
	DefaultMaxClientBytes       = 1 << 30
)

// Config configures a member. A single node needs only Dir. A multi-node cluster
// also needs Cluster, NodeID, Peers and TLS. For other fields, the zero value
// selects the default.
//
// Cluster, Groups, Epoch and the IDs in Peers form the bootstrap config. They
// must be the same on all nodes and cannot change after the first start.
type Config struct {
	// Dir is the data directory, which must be on a persistent local disk. Open
	// creates it if necessary and locks it. Never start a node from a copy or a
	// backup of a data directory.
	Dir string

	// Cluster is the cluster's name: 1 to 64 ASCII letters, digits, hyphens,
	// underscores and dots. A dot cannot be first, last or next to another dot.
	Cluster string

	// NodeID is this node's key in Peers. If Peers is empty, the default is 1.
	NodeID NodeID

	// Peers maps every member, including this node, to a distinct host:port. It
	// must have 1, 3, 5 or 7 entries. Addresses may change between starts, and
	// host names are resolved on every dial. If empty, the node runs alone and
	// does not use the network. To serve clients from a single member, list that
	// member and set TLS.
	Peers map[NodeID]string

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

	// Epoch sets the high bits of every fencing token, from 0 to 1023. When you
	// replace a cluster, give the new one a higher Epoch so that its tokens exceed
	// those that resources have already seen. Compare with Status.Epoch: migrating a
	// data directory from format 1 raises the epoch by one, and Open then accepts
	// either value.
	Epoch uint64

	// TTL is the time to live of leases acquired without WithTTL, from
	// 4 × ElectionTimeout to 24 hours. The default is 15 seconds.
	TTL time.Duration

	// ElectionTimeout controls failover: followers start an election after 0.9 to
	// 1.9 times this duration without contact with the leader. Shorter values use
	// more CPU and can cause needless elections on slow disks.
	//
	// It must be a multiple of 50 ms from 100 ms to 1 minute, and the same on all
	// nodes. The default is 1 second, or 100 ms for a single node.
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
	maxHostBytes        = 254 // longest DNS name, including a trailing dot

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
	if len(c.Peers) == 1 {
		c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultSingleNodeElectionTimeout)
	} else {
		c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultElectionTimeout)
	}
	if c.listens() {
		c.Listen = cmp.Or(c.Listen, c.defaultListen())
	}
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
	if d := c.ElectionTimeout; d < backend.MinElectionTimeout || d > backend.MaxElectionTimeout || d%electionTimeoutStep != 0 {
		p.addf("ElectionTimeout is %v: must be %v to %v in steps of %v", d, backend.MinElectionTimeout, backend.MaxElectionTimeout, electionTimeoutStep)
	}
	if c.Epoch > token.MaxEpoch {
		p.addf("Epoch is %d: must be at most %d", c.Epoch, uint64(token.MaxEpoch))
	}
	if c.Groups < 1 || c.Groups > backend.MaxGroups {
		p.addf("Groups is %d: must be 1 to %d", c.Groups, backend.MaxGroups)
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

// validateCommon checks the fields that ClientConfig also has.
func (c Config) validateCommon(p *problems, electionTimeout time.Duration) {
	if c.Cluster == "" {
		p.addf("Cluster is missing: it is required with Peers or Seeds")
	} else if _, err := transport.NodeURI(c.Cluster, 1); err != nil {
		p.addf("Cluster: %w", err)
	}
	validateTTL(p, c.TTL, electionTimeout)
	if c.Limits.MaxKeys < 1 || c.Limits.MaxKeys > statemachine.MaxClaims {
		p.addf("Limits.MaxKeys is %d: must be 1 to %d", c.Limits.MaxKeys, statemachine.MaxClaims)
	}
	if c.Limits.MaxWaiters < 1 {
		p.addf("Limits.MaxWaiters is %d: must be positive", c.Limits.MaxWaiters)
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

func validateTTL(p *problems, ttl, electionTimeout time.Duration) {
	if shortest := backend.MinTTL(electionTimeout); ttl < shortest || ttl > backend.MaxTTL {
		p.addf("TTL is %v: must be %v (4 election timeouts) to %v", ttl, shortest, backend.MaxTTL)
	}
}

func (c Config) validatePeers(p *problems) {
	if !slices.Contains([]int{1, 3, 5, 7}, len(c.Peers)) {
		p.addf("Peers has %d members: must be 1, 3, 5 or 7", len(c.Peers))
	}
	if c.NodeID == 0 {
		p.addf("NodeID is missing: it is required with Peers")
	} else if _, ok := c.Peers[c.NodeID]; !ok {
		p.addf("NodeID %d is not in Peers", c.NodeID)
	}
	if _, ok := c.Peers[0]; ok {
		p.addf("Peers has a node 0: IDs start at 1")
	}
	seen := map[address]NodeID{}
	for _, id := range slices.Sorted(maps.Keys(c.Peers)) {
		addr, err := parsePeerAddress(c.Peers[id])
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
	if _, err := parseAddress(c.Listen); err != nil {
		p.addf("Listen: address %q: %w", truncate(c.Listen), err)
	}
}

// address is a host:port in canonical form, so that duplicates compare equal.
type address struct {
	host string // empty for all interfaces
	port uint16
}

func (a address) String() string { return net.JoinHostPort(a.host, strconv.Itoa(int(a.port))) }

// parseAddress parses host:port or :port. It does not resolve names.
func parseAddress(s string) (address, error) {
	host, portText, err := net.SplitHostPort(s)
	if err != nil {
		var addrErr *net.AddrError
		if errors.As(err, &addrErr) {
			err = errors.New(addrErr.Err + "; want host:port") // omit the address, which may be very long
		}
		return address{}, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	switch {
	case err != nil || port == 0:
		return address{}, errors.New("port must be 1 to 65535")
	case len(host) > maxHostBytes:
		return address{}, fmt.Errorf("host has %d bytes: must be at most %d", len(host), maxHostBytes)
	case strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r == 0x7f }):
		return address{}, errors.New("host contains a space or a control character")
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		return address{ip.Unmap().String(), uint16(port)}, nil
	}
	return address{strings.TrimSuffix(strings.ToLower(host), "."), uint16(port)}, nil
}

// parsePeerAddress is like parseAddress but requires a host that can be dialed.
func parsePeerAddress(s string) (address, error) {
	a, err := parseAddress(s)
	switch {
	case err != nil:
		return address{}, err
	case a.host == "":
		return address{}, errors.New("missing host")
	case net.ParseIP(a.host).IsUnspecified():
		return address{}, errors.New("wildcard address cannot be dialed; use Listen to bind all interfaces")
	}
	return a, nil
}
