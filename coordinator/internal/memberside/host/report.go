package host

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/gossip"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/relay"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// reporter builds the report in which this node describes itself to its peers. It is safe for
// concurrent use.
type reporter struct {
	cfg      *Config
	id       *datadir.Identity
	raft     *raftHandle
	changed  *wait.Signal
	address  *gossip.Address
	seeds    *gossip.Seeds
	stopping *atomic.Bool
	policies *policyFile
	opened   time.Time // of the Host, which outlasts its stores
	closing  atomic.Bool

	mu       sync.Mutex
	progress map[statemachine.GroupID]catalog.ReplicaReport // see setProgress
	warnings []catalog.Warning                              // see setRecoveryWarnings
}

// setClosing makes all later reports say that the node is draining.
func (rp *reporter) setClosing() {
	rp.closing.Store(true)
	rp.changed.Broadcast()
}

// setProgress sets the fields of a replica's report that its reconciler determines: CaughtUp
// and Membership. They apply only to the replica p.ID, so the zero value clears them.
func (rp *reporter) setProgress(group statemachine.GroupID, p catalog.ReplicaReport) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if !reflect.DeepEqual(rp.progress[group], p) {
		rp.progress[group] = p
		rp.changed.Broadcast()
	}
}

// setRecoveryWarnings sets catalog.Report.RecoveryWarnings.
func (rp *reporter) setRecoveryWarnings(warnings []catalog.Warning) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if !slices.Equal(rp.warnings, warnings) {
		rp.warnings = warnings
		rp.changed.Broadcast()
	}
}

// report describes this node.
func (rp *reporter) report() catalog.Report {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	s := rp.id.State()
	node := rp.raft.node()
	slow := node.Slow()
	_, diskErr := node.DiskSpace()
	listed, _ := s.Catalog.Member(s.Node)
	policies := rp.policies.State()
	r := catalog.Report{
		Address:         cmp.Or(rp.address.String(), listed.Address),
		Name:            rp.cfg.Name,
		ReplaceAfter:    rp.cfg.ReplaceAfter,
		Config:          rp.cfg.Bootstrap,
		Ephemeral:       rp.cfg.Ephemeral,
		Stopping:        rp.stopping.Load(),
		Store:           s.Store,
		WasAdmitted:     s.WasAdmitted,
		Zone:            rp.cfg.Zone,
		ElectionTimeout: rp.cfg.ElectionTimeout,
		MachineVersion:  rp.cfg.Env.MachineVersion,
		ProtocolVersion: rp.cfg.Env.ProtocolVersion,
		BuildVersion:    protocol.BuildVersion(),
		Draining:        rp.closing.Load() || diskErr != nil || slow,
		Slow:            slow,
		Starved:         node.Starved(),
		Disk:            node.DiskLevel(),
		WasCorrupt:      s.Discarded == datadir.Corrupt,
		PolicyDigest:    policies.Digest,
		BadPolicyFile:   policies.Problem != "",
	}
	r.Uptime, _ = catalog.RoundUptime(time.Since(rp.opened))
	r.RecoveryWarnings = rp.warnings
	if s.Catalog == nil {
		return r
	}
	r.NotInSeeds = r.Ephemeral && s.Catalog.IsSpare(s.Node) && rp.seeds.Problem() != nil
	r.Cluster = s.Catalog.ID
	r.Version = s.Catalog.Version
	r.Generation = s.Catalog.Generation
	r.Replicas = map[statemachine.GroupID]catalog.ReplicaReport{}
	for i := range s.Catalog.Groups {
		group := statemachine.GroupID(i + 1)
		// A leader adds a replica to its group once the replica is reported. If that could happen
		// before recordStarted, the replica could vote, crash and lose its log, and the next start
		// would take it for a new replica. It could then vote a second time in the same term.
		if replica, ok := node.Report(group); ok && replica.ID.Version() < s.Started {
			if p := rp.progress[group]; p.ID == replica.ID {
				replica.CaughtUp = p.CaughtUp
				replica.Membership = p.Membership
			}
			r.Replicas[group] = replica
		}
	}
	return r
}

// publisher passes the node's state to its peers, its router and its clients. It is safe for
// concurrent use.
type publisher struct {
	cfg      *Config
	id       *datadir.Identity
	gate     *gossip.Gate
	reporter *reporter
	server   *atomic.Pointer[relay.Server] // nil until the replicas start
	changed  *wait.Signal                  // broadcast when cluster changes

	// mu is held from reading the state until it is passed on, so that an older state never
	// replaces a newer one.
	mu       sync.Mutex
	cluster  atomic.Pointer[protocol.Cluster] // as last published; nil until the replicas start
	enforced *policy.Rules                    // those that the server has
}

// publish passes on the current state. It does not block.
func (p *publisher) publish() {
	p.mu.Lock()
	defer p.mu.Unlock()
	report := p.reporter.report()
	report.Connected = p.gate.Connected()
	report.SecondCluster = p.gate.SecondCluster()
	server := p.server.Load()
	// Enforce the rules before the report says so. A server accepts no client until this has run
	// once.
	if rules := p.reporter.policies.State().Rules; server != nil && rules != p.enforced {
		server.SetAccess(*rules)
		p.enforced = rules
	}
	p.gate.Publish(report)
	if server == nil {
		return
	}
	if cluster := p.describe(p.id.State().Catalog); !reflect.DeepEqual(&cluster, p.cluster.Load()) {
		p.cluster.Store(&cluster)
		p.changed.Broadcast()
		server.SetCluster(cluster)
	}
}

// describe returns the part of c that routers need.
func (p *publisher) describe(c *catalog.Catalog) protocol.Cluster {
	cluster := protocol.Cluster{
		ID: c.ID, Origin: c.Origin, Generation: c.Generation, Groups: len(c.Groups), ElectionTimeout: p.cfg.ElectionTimeout, MaxTTL: c.MaxTTL,
		Version: c.Version, Recovering: c.Wait > 0, Members: map[statemachine.NodeID]string{}, Stores: map[statemachine.NodeID]string{},
		Names: map[statemachine.NodeID]string{},
	}
	for _, m := range c.Members {
		address, _ := p.gate.Resolve(m.ID)
		if m.ID == p.cfg.Node {
			address = p.reporter.address.String()
		}
		cluster.Members[m.ID] = cmp.Or(address, m.Address)
		cluster.Names[m.ID] = c.Label(m.ID)
		cluster.Stores[m.ID] = string(m.Store)
	}
	// A member cannot serve a replica that is in another store than the one that it runs from, so
	// that replica does not count as stable. This node's own store may not be listed yet.
	stores := maps.Clone(cluster.Stores)
	stores[p.cfg.Node] = string(p.id.State().Store)
	for _, g := range c.Groups {
		var placement protocol.Placement
		for _, r := range g.Replicas {
			if node := r.ID.Node(); r.Stable() && string(r.Store) == stores[node] {
				placement.Stable = append(placement.Stable, node)
			} else {
				placement.Changing = append(placement.Changing, node)
			}
		}
		cluster.Placement = append(cluster.Placement, placement)
	}
	return cluster
}
