package raftnode

import (
	"log/slog"
	"math"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/config"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
	"github.com/palisade-go/palisade/statemachine"
)

// Config configures a Node. Fields are required unless they document a default.
type Config struct {
	// Node is the ID of this node.
	Node statemachine.NodeID
	// Catalog lists the groups and their replicas; see also Node.Update. Its ID is
	// Dragonboat's deployment ID, so messages from other clusters are dropped.
	Catalog *catalog.Catalog
	// Store selects the replicas in Catalog that this node runs.
	Store catalog.StoreID
	// Started is one more than the highest catalog.ReplicaID.Version of the replicas that
	// have run in this directory, or 0 if none has. A replica with a lower version must
	// therefore have a log. Package host keeps the value in the identity file.
	Started uint64
	// Conflicts holds those that the replicas have reported in earlier starts.
	Conflicts []catalog.Conflict
	// MachineVersion is the newest state machine version that the replicas accept. The
	// default is statemachine.CurrentVersion.
	MachineVersion statemachine.Version

	// Dir is Dragonboat's directory. It is created if necessary. The caller must
	// hold the data directory lock.
	Dir string
	// Resolve returns a member's current address as host:port. It is called for
	// every message and must not block.
	Resolve func(statemachine.NodeID) (string, error)
	// Label names a member in the log. It must not block. The default returns the ID.
	Label func(statemachine.NodeID) string
	// Address is this node's address for Dragonboat, which requires one. Peers use Resolve instead.
	Address string
	// Network carries Raft messages and authenticates their sender.
	Network Network
	// Intercept, if set, is called in place of sending a frame; see hooks.Env.InterceptRaft.
	Intercept func(address, service string, frame []byte, send func([]byte) error) error
	// Unreachable reports whether the last attempt to dial a member failed. If nil, all members are
	// assumed to be reachable.
	Unreachable func(statemachine.NodeID) bool
	// DetectSlow makes the node compare its latency with that of its peers; see Node.Slow.
	DetectSlow bool
	// PeerSlow returns a member's last known Node.Slow. If nil, no peer is slow.
	PeerSlow func(statemachine.NodeID) bool
	// PeerDraining returns a member's last known catalog.Report.Draining. If nil, no peer is
	// draining.
	PeerDraining func(statemachine.NodeID) bool
	// ElectionTimeout is the Raft election timeout. A follower campaigns after about
	// one to two timeouts without a heartbeat. It is rounded down to a multiple of
	// 10 ms, with a minimum of 10 ms.
	ElectionTimeout time.Duration
	// Scheduling extends that timeout while this node or most of its peers are starved. The node
	// tells it the delay of its peers. If nil, the timeout is fixed.
	Scheduling *clock.SchedulingMonitor
	// Clock measures lease deadlines.
	Clock clock.Clock
	// Logger receives this package's messages and Dragonboat's errors. It also
	// receives Dragonboat's warnings, at debug level. It is called on Raft
	// goroutines and must not block. If nil, logging is disabled.
	Logger *slog.Logger
	// OnChange is called when a leader changes, a replica stops, disk space becomes low
	// or recovers, Slow changes, or a replica applies a new catalog. It must not block.
	OnChange func()
	// OnRollback is called once if a leader proves that the directory has lost
	// acknowledged entries (ErrRolledBack). The node then ignores all messages.
	OnRollback func(error)
	// OnFailure is called once if the node fails while it runs: its storage returns an error, a
	// state machine panics, or Dragonboat reports a fatal error. The node has then stopped all
	// traffic, and must be closed. OnFailure must not block or call Close.
	OnFailure func(error)
	// CheckDir, if set, is called one to four times a second. An error fails the node.
	CheckDir func() error

	// SnapshotEntries is the number of entries between snapshots. Each replica
	// adjusts it by up to 25%, and retains a quarter as many entries for lagging
	// followers. The default is 20,000.
	SnapshotEntries uint64
	// Gauge measures the free disk space for Dir. The default is datadir.FreeBytes.
	Gauge datadir.SpaceGauge
	// OnApply, OnLogWrite and OnLogSynced, if set, serve tests; see hooks.Env.
	OnApply     func(group, replica, last uint64)
	OnLogSynced func(group, replica, term, last uint64)
	OnLogWrite  func(entryBytes int, syncs bool)
	// BeforeEntry, if set, injects panics; see hooks.Env.
	BeforeEntry func()
	// LogFS holds the Raft log. The default is the operating system's file system.
	LogFS vfs.FS
	// FS holds Dragonboat's snapshots and metadata files. Package host passes a raftdir.NewFS.
	// The default is the operating system's file system.
	FS FS

	// maxRetainedBytes replaces the constant of that name in tests.
	maxRetainedBytes uint64
	// dragonboat is the linked version of Dragonboat. Open sets it, unless a test has.
	dragonboat string
	// workers is the result of engineWorkers. Open sets it.
	workers uint64
	// failure is shared by the parts of a Node. Open sets it.
	failure *failure
}

func (c Config) dir() raftdir.Dir {
	return raftdir.Dir{Path: c.Dir, Node: c.Node, Deployment: c.deploymentID(), HasRun: c.Started > 0}
}

func (c Config) deploymentID() uint64 { return uint64(c.Catalog.ID) }

func (c Config) bootstrap(group statemachine.GroupID) statemachine.Bootstrap {
	return statemachine.Bootstrap{Group: group, Counter: c.Catalog.InitialCounter, Version: c.Catalog.BootstrapVersion, MaxVersion: c.MachineVersion}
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

// Dragonboat settings. Package raftdir has those that are stored.
const (
	// A tick is a tenth of the election timeout. Every tick wakes every replica, so
	// shorter ticks would dominate the CPU use of an idle cluster. With a heartbeat
	// on every tick, the heartbeats of all groups share frames.
	//
	// A follower campaigns after 10 to 19 ticks without a heartbeat, which is 0.9 to
	// 1.9 election timeouts.
	electionTicks  = 10
	heartbeatTicks = 1

	commitShards = 1 // unused while NotifyCommit is off
	// snapshotShards is the number of replicas that save or load a snapshot at a time. Each needs
	// memory for the encoded table, and one that loads also has two tables.
	snapshotShards = 1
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

// engineWorkers returns the number of step workers, and of apply workers. A step worker
// syncs the log once for all of its groups, so more workers than CPUs can run would only
// split batches.
func engineWorkers(cpus, groups int) uint64 { return uint64(max(1, min(cpus/2, groups))) }

// FS is Dragonboat's file system interface.
type FS = config.IFS

// timing derives time limits from the election timeout.
type timing struct {
	election   time.Duration
	scheduling *clock.SchedulingMonitor // may be nil
}

// timing returns the limits for the configured election timeout.
func (c Config) timing() timing {
	return timing{election: c.ElectionTimeout, scheduling: c.Scheduling}
}

// effective returns the limits for the election timeout that is in effect now.
func (t timing) effective() timing { return timing{election: t.scheduling.ElectionTimeout(t.election)} }

// extend scales d by the ratio of the effective election timeout to the configured one.
func (t timing) extend(d time.Duration) time.Duration {
	ratio := float64(t.effective().tick()) / float64(t.tick())
	return time.Duration(ratio * float64(d))
}

// forDragonboat returns the timeout to pass to Dragonboat for a request that may take d. Dragonboat
// divides it by dragonboatTick, so the request ends after d/t.tick() ticks of raftTicker. Those are
// longer on a starved node, so d itself must not be extended.
func (t timing) forDragonboat(d time.Duration) time.Duration {
	const maxTicks = math.MaxInt64 / dragonboatTick
	return min(d/t.tick(), maxTicks) * dragonboatTick
}

// tick returns the time between Raft's ticks, a whole number of milliseconds.
func (t timing) tick() time.Duration {
	return max((t.election / electionTicks).Truncate(time.Millisecond), time.Millisecond)
}

// minTimeout returns the shortest timeout of a request to Dragonboat.
func (t timing) minTimeout() time.Duration { return 2 * t.tick() }

// requestTimeout returns the timeout of this package's own proposals and reads. It is longer
// than an election.
func (t timing) requestTimeout() time.Duration { return 2 * t.election }

// readRetryDelay returns the time between the attempts of a failed read barrier.
func (t timing) readRetryDelay() time.Duration { return t.election / 10 }

// catchUpIdle returns the duration of catchUpIdleElections.
func (t timing) catchUpIdle() time.Duration { return catchUpIdleElections * t.election }

// outcomeGrace is how long to wait for Dragonboat to report a timeout. The report
// can be three ticks late, or never come if a hung disk stops the ticks.
func (t timing) outcomeGrace() time.Duration { return max(time.Second, 4*t.tick()) }

func (c Config) hostConfig(events *listener, raft *raftTransport) config.NodeHostConfig {
	return config.NodeHostConfig{
		DeploymentID:        c.deploymentID(),
		NodeHostID:          raftdir.HostID(uint64(c.Node)).String(),
		NodeHostDir:         c.Dir,
		RTTMillisecond:      uint64(dragonboatTick.Milliseconds()),
		RaftAddress:         c.Address, // peers know this node by its NodeHostID
		RaftEventListener:   events,
		SystemEventListener: events,
		MaxSendQueueSize:    queueBytes,
		MaxReceiveQueueSize: queueBytes,
		NotifyCommit:        false,
		EnableMetrics:       false,
		Expert: config.ExpertConfig{
			LogDBFactory: raftlog.NewFactory(raftlog.Options{FS: c.LogFS, Logger: c.Logger}),
			LogDB:        config.LogDBConfig{Shards: raftdir.LogStores},
			Engine: config.EngineConfig{
				ExecShards:     c.workers,
				CommitShards:   commitShards,
				ApplyShards:    c.workers,
				SnapshotShards: snapshotShards,
				CloseShards:    closeShards,
			},
			NodeRegistryFactory: &registry{c.Resolve},
			TransportFactory:    raft,
			FS:                  newEngineFS(c.FS, c.failure),
		},
	}
}

func (c Config) replicaConfig(group statemachine.GroupID, id catalog.ReplicaID) config.Config {
	return config.Config{
		ShardID:   uint64(group),
		ReplicaID: uint64(id),
		// A replica that was added after the bootstrap always starts as a learner, even
		// after its promotion. Otherwise Dragonboat would panic while replaying its log.
		IsNonVoting:         id.Version() > 0,
		CheckQuorum:         true,
		PreVote:             true,
		OrderedConfigChange: true,
		WaitReady:           false,
		ElectionRTT:         electionTicks,
		HeartbeatRTT:        heartbeatTicks,
		SnapshotEntries:     0, // logLimiter requests the snapshots
		CompactionOverhead:  c.retainedEntries(group),
		MaxInMemLogSize:     logBytes,
		// Pebble's own compactions reclaim truncated entries. Forcing one after every
		// truncation would flush the memtable that all groups share.
		DisableAutoCompactions:  true,
		EntryCompressionType:    config.NoCompression,
		SnapshotCompressionType: config.NoCompression,
	}
}

// snapshotEntries varies the snapshot interval deterministically by up to 25%, so
// that groups and nodes do not all take snapshots at the same time.
func (c Config) snapshotEntries(group statemachine.GroupID) uint64 {
	entries := c.SnapshotEntries
	if entries == 0 {
		entries = snapshotEntries
	}
	const steps = 16
	step := (uint64(group)*5 + uint64(c.Node)*3) % steps
	return max(entries-entries/4+entries/2*step/steps, 1)
}

// retainedEntries returns the number of applied entries that a snapshot leaves in the log.
func (c Config) retainedEntries(group statemachine.GroupID) uint64 {
	return max(c.snapshotEntries(group)/4, 1)
}
