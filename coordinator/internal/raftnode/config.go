package raftnode

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/config"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/diskspace"
	"github.com/palisade-go/palisade/coordinator/internal/raftlog"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/statemachine/pebblestore"
	"github.com/palisade-go/palisade/transport"
)

// Config configures a Node. Fields are required unless they document a default.
type Config struct {
	// Node is the ID of this node. It must be in Members.
	Node statemachine.NodeID
	// Owner selects the session that Sink.Installed reports.
	Owner statemachine.Owner
	// Members lists all nodes. Each has a replica of every group, and its replica ID
	// equals its node ID.
	Members []statemachine.NodeID
	// Groups is the number of Raft groups. They are numbered from 1.
	Groups int
	// Dir is Dragonboat's directory. It is created if necessary. The caller must
	// hold the data directory lock.
	Dir string
	// DeploymentID identifies the cluster in messages and in Dir. Messages with
	// another ID are dropped.
	DeploymentID uint64
	// HostID returns a member's permanent Dragonboat NodeHostID, a lowercase RFC
	// 9562 UUID.
	HostID func(statemachine.NodeID) string
	// Resolve returns a member's current address as host:port. It is called for
	// every message and must not block.
	Resolve func(statemachine.NodeID) (string, error)
	// Address is the address at which peers reach this node.
	Address string
	// Listen is the address to listen on.
	Listen string
	// Network carries Raft messages and authenticates their sender.
	Network transport.Network
	// Unreachable reports whether the last attempt to dial a member failed. It is
	// used to detect a dead leader in a quiesced group. If nil, all members are
	// assumed to be reachable.
	Unreachable func(statemachine.NodeID) bool
	// Bootstrapped indicates that this directory has already been used in the
	// cluster, so every group must have a log. By default, a group with no log and
	// no applied entries is bootstrapped.
	Bootstrapped bool
	// Store persists the state machines of all groups. Close does not close it.
	Store *pebblestore.Store
	// Bootstrap returns the initial configuration of a group.
	Bootstrap func(statemachine.GroupID) statemachine.Bootstrap
	// ElectionTimeout is the Raft election timeout. A follower campaigns after about
	// one to two timeouts without a heartbeat. It is rounded down to a multiple of
	// 10 ms, with a minimum of 10 ms.
	ElectionTimeout time.Duration
	// Clock measures lease deadlines.
	Clock clock.Clock
	// Logger receives this package's messages and Dragonboat's errors. It also
	// receives Dragonboat's warnings, at debug level. It is called on Raft
	// goroutines and must not block. If nil, logging is disabled.
	Logger *slog.Logger
	// Sink returns the receiver of a group's events. Open calls it once per group.
	Sink func(statemachine.GroupID) backend.Sink
	// SnapshotEntries is the number of entries between log compactions. Each replica
	// adjusts it by up to 25%, and retains a quarter as many entries for lagging
	// followers. The default is 20,000.
	SnapshotEntries uint64
	// Gauge measures the free disk space for Dir. The default is diskspace.Free.
	Gauge diskspace.Gauge
	// LogFS holds the Raft log. The default is the operating system's file system.
	LogFS vfs.FS
	// FS holds Dragonboat's snapshots and metadata files. It exists for fault
	// injection and must be a *vfs.ErrorFS from github.com/lni/vfs. The default is
	// the operating system's file system.
	FS FS
}

const maxMembers = 7

// maxGroups bounds memory use: Dragonboat needs about 1 MiB per group.
const maxGroups = 4096

// validate reports every problem at once, in an error that wraps ErrInvalid.
func (c Config) validate() error {
	var problems []error
	report := func(format string, args ...any) { problems = append(problems, fmt.Errorf(format, args...)) }
	c.validateMembers(report)
	if c.Groups < 1 || c.Groups > maxGroups {
		report("Groups is %d; it must be 1 to %d", c.Groups, maxGroups)
	}
	if c.Dir == "" {
		report("Dir is empty")
	}
	if c.DeploymentID == 0 {
		report("DeploymentID is 0; it must be positive")
	}
	if c.ElectionTimeout <= 0 {
		report("ElectionTimeout is %v; it must be positive", c.ElectionTimeout)
	}
	for _, field := range []struct{ name, address string }{{"Address", c.Address}, {"Listen", c.Listen}} {
		if !validAddress(field.address) {
			report("%s is %q, not an address", field.name, field.address)
		}
	}
	for _, field := range []struct {
		name    string
		missing bool
	}{
		{"Resolve", c.Resolve == nil},
		{"Network", c.Network == nil},
		{"Store", c.Store == nil},
		{"Bootstrap", c.Bootstrap == nil},
		{"Clock", c.Clock == nil},
		{"Sink", c.Sink == nil},
	} {
		if field.missing {
			report("%s is missing", field.name)
		}
	}
	if len(problems) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrInvalid, errors.Join(problems...))
}

func (c Config) validateMembers(report func(string, ...any)) {
	if n := len(c.Members); n < 1 || n > maxMembers {
		report("Members has %d nodes; it must have 1 to %d", n, maxMembers)
	}
	if !slices.Contains(c.Members, c.Node) {
		report("Node %d is not one of Members %v", c.Node, c.Members)
	}
	if c.HostID == nil {
		report("HostID is missing")
	}
	ids := make(map[string]statemachine.NodeID)
	seen := make(map[statemachine.NodeID]bool)
	for _, member := range c.Members {
		if member == 0 || seen[member] {
			report("Members %v has a zero or duplicate node ID: %d", c.Members, member)
		}
		seen[member] = true
		if c.HostID == nil {
			continue
		}
		id := c.HostID(member)
		if !validHostID(id) {
			report("HostID of node %d is %q, not a lowercase UUID", member, id)
		}
		if other, taken := ids[id]; taken && other != member {
			report("HostID of nodes %d and %d is the same", other, member)
		}
		ids[id] = member
	}
}

// validHostID reports whether id is a lowercase, hyphenated UUID. Dragonboat
// parses other forms but stores this one, so they would not match after a
// restart.
func validHostID(id string) bool {
	if len(id) != 36 {
		return false
	}
	for i, r := range []byte(id) {
		switch hyphen := i == 8 || i == 13 || i == 18 || i == 23; {
		case hyphen != (r == '-'):
			return false
		case !hyphen && !strings.ContainsRune("0123456789abcdef", rune(r)):
			return false
		}
	}
	return true
}

const maxAddressBytes = 512

// validAddress only requires printable text of bounded length without spaces,
// because each Network defines its own address syntax.
func validAddress(text string) bool {
	if text == "" || len(text) > maxAddressBytes {
		return false
	}
	return !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r == 0x7f })
}

// Dragonboat settings. The first four are stored in the directory when it is
// created and can never change.
const (
	// execShards is the number of workers that write the log. They share one
	// write-ahead log and its syncs. Dragonboat requires one of execShards and
	// logStores to divide the other.
	execShards = 2
	logStores  = 1
	// maxSessions and entryBatch mirror constants compiled into Dragonboat.
	maxSessions = 4096
	entryBatch  = 48

	// A tick is a tenth of the election timeout. Every tick wakes every replica, so
	// shorter ticks would dominate the CPU use of an idle cluster. With a heartbeat
	// on every tick, the heartbeats of all groups share frames.
	//
	// A follower campaigns after 10 to 19 ticks without a heartbeat, which is 0.9 to
	// 1.9 election timeouts.
	electionTicks  = 10
	heartbeatTicks = 1

	commitShards   = 1 // unused while NotifyCommit is off
	applyShards    = 4
	snapshotShards = 4
	// closeShards is the number of replicas that close concurrently. Dragonboat
	// allows 5 s for all of them.
	closeShards = 4

	// queueBytes limits the send and receive queues. Excess messages are dropped, so
	// it is far above the largest batch.
	queueBytes = 128 << 20
	// logBytes limits a replica's in-memory log. It is generous because exceeding it
	// blocks proposals for ten election timeouts.
	logBytes = 256 << 20

	snapshotEntries = 20_000
)

// EngineConstants lists the Dragonboat settings that are fixed for a directory.
// It is part of the bootstrap config and must not change. The log format version
// is excluded so that a later release can migrate it.
const EngineConstants = "dragonboat/4 exec=2 logstore=palisade-raftlog logstores=1"

// FS is Dragonboat's file system interface.
type FS = config.IFS

// tick returns Dragonboat's tick interval, a whole number of milliseconds.
func (c Config) tick() time.Duration {
	return max((c.ElectionTimeout / electionTicks).Truncate(time.Millisecond), time.Millisecond)
}

func (c Config) hostConfig(replicas []*replica, events *listener, registry config.NodeRegistryFactory) config.NodeHostConfig {
	host := config.NodeHostConfig{
		DeploymentID:        c.DeploymentID,
		NodeHostID:          c.HostID(c.Node),
		NodeHostDir:         c.Dir,
		RTTMillisecond:      uint64(c.tick().Milliseconds()),
		RaftAddress:         c.Address, // peers know this node by its NodeHostID
		RaftEventListener:   events,
		SystemEventListener: events,
		MaxSendQueueSize:    queueBytes,
		MaxReceiveQueueSize: queueBytes,
		NotifyCommit:        false,
		EnableMetrics:       false,
		Expert: config.ExpertConfig{
			LogDBFactory: raftlog.NewFactory(raftlog.Options{FS: c.LogFS, Logger: c.Logger}),
			LogDB:        config.LogDBConfig{Shards: logStores},
			Engine: config.EngineConfig{
				ExecShards:     execShards,
				CommitShards:   commitShards,
				ApplyShards:    applyShards,
				SnapshotShards: snapshotShards,
				CloseShards:    closeShards,
			},
			NodeRegistryFactory: registry,
			TransportFactory: &transportFactory{
				network: c.Network, listen: c.Listen, address: c.Address,
				node: c.Node, members: c.Members, resolve: c.Resolve, replicas: replicas, election: c.ElectionTimeout,
			},
			FS: c.FS,
		},
	}
	return host
}

func (c Config) replicaConfig(group statemachine.GroupID) config.Config {
	entries := c.snapshotEntries(group)
	return config.Config{
		ShardID:             uint64(group),
		ReplicaID:           uint64(c.Node),
		CheckQuorum:         true,
		PreVote:             true,
		OrderedConfigChange: true,
		Quiesce:             true, // see quiesce.go
		WaitReady:           false,
		ElectionRTT:         electionTicks,
		HeartbeatRTT:        heartbeatTicks,
		SnapshotEntries:     entries,
		CompactionOverhead:  max(entries/4, 1),
		MaxInMemLogSize:     logBytes,
		// Pebble's own compactions reclaim truncated entries. Forcing one after every
		// truncation would flush the memtable that all groups share.
		DisableAutoCompactions:  true,
		EntryCompressionType:    config.NoCompression,
		SnapshotCompressionType: config.NoCompression,
	}
}

// snapshotEntries varies the snapshot interval deterministically by up to 25%, so
// that groups and nodes do not all sync at the same time.
func (c Config) snapshotEntries(group statemachine.GroupID) uint64 {
	entries := c.SnapshotEntries
	if entries == 0 {
		entries = snapshotEntries
	}
	const steps = 16
	step := (uint64(group)*5 + uint64(c.Node)*3) % steps
	return max(entries-entries/4+entries/2*step/steps, 1)
}
