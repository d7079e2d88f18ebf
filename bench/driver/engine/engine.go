// Package engine benchmarks bare Dragonboat as a baseline for Palisade. It runs
// three nodes with Palisade's Raft settings, a no-op state machine, and
// Dragonboat's own log store and transport.
//
// Acquire makes one proposal per key, and Release does nothing.
package engine

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"path/filepath"
	"syscall"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	sm "github.com/lni/dragonboat/v4/statemachine"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator/member"
)

// Driver starts bare Dragonboat clusters.
type Driver struct{}

// Name implements driver.Driver.
func (Driver) Name() string { return "engine" }

// Version implements driver.Driver.
func (Driver) Version() string { return "see go.mod" }

// Missing implements driver.Driver. Dragonboat is linked into the benchmark.
func (Driver) Missing() string { return "" }

type cluster struct {
	ports *process.Ports
	nodes [driver.Members]*process.Process
}

// Open implements driver.Driver.
func (Driver) Open(ctx context.Context, s driver.Config) (driver.Cluster, error) {
	ports, err := process.ReservePorts(driver.Members)
	if err != nil {
		return nil, err
	}
	c := &cluster{ports: ports}
	if err := c.open(ctx, s); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *cluster) open(ctx context.Context, s driver.Config) error {
	args := OpenArgs{Addresses: map[uint64]string{}, Groups: s.Groups}
	if args.Groups == 0 {
		args.Groups = 1 // the fastest configuration, and so the strictest baseline
	}
	for i := range c.nodes {
		args.Addresses[uint64(i+1)] = c.ports.Address(i)
	}
	for i := range c.nodes {
		name := fmt.Sprintf("engine%d", i+1)
		proc, err := process.StartRole(s.Dir, name, Role)
		if err != nil {
			return err
		}
		c.nodes[i] = proc
		args.Dir, args.Replica = filepath.Join(s.Dir, name), uint64(i+1)
		if err := proc.Call(ctx, "Open", args, &process.Empty{}); err != nil {
			return err
		}
	}
	for _, proc := range c.nodes {
		if err := proc.Call(ctx, "WaitReady", process.Empty{}, &process.Empty{}); err != nil {
			return err
		}
	}
	return nil
}

// Pools implements driver.Cluster.
func (c *cluster) Pools() []driver.Pool {
	var pools []driver.Pool
	for _, p := range c.nodes {
		pools = append(pools, p.Pool())
	}
	return pools
}

// PIDs implements driver.Cluster.
func (c *cluster) PIDs() []int { return process.PIDs(c.nodes[:]) }

// Close implements driver.Cluster.
func (c *cluster) Close() error {
	defer c.ports.Free()
	return process.StopAll(c.nodes[:], syscall.SIGTERM)
}

// Role is the child process role of a node.
const Role = "engine"

// These match coordinator/internal/member/raftnode at the default election timeout.
const (
	tick            = member.DefaultElectionTimeout / electionTicks
	electionTicks   = 50
	heartbeatTicks  = 5
	queueBytes      = 128 << 20
	logBytes        = 256 << 20
	snapshotEntries = 20_000
)

// commandBytes is about the size of a batch with one acquire.
const commandBytes = 100

const (
	proposeTimeout = 10 * time.Second
	readyTimeout   = time.Minute
)

// Node is the RPC service of a node process.
type Node struct {
	process.PoolService
	host     *dragonboat.NodeHost
	sessions []*client.Session
}

// NewNode returns an unopened node.
func NewNode() process.Service { return &Node{} }

// OpenArgs configures a node.
type OpenArgs struct {
	Dir       string
	Replica   uint64
	Addresses map[uint64]string
	Groups    int
}

// Open starts Dragonboat with one replica of each group.
func (n *Node) Open(s OpenArgs, _ *process.Empty) error {
	for _, name := range []string{"dragonboat", "raft", "rsm", "transport", "logdb", "raftpb", "config", "settings"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	host, err := dragonboat.NewNodeHost(hostConfig(s))
	if err != nil {
		return err
	}
	n.host = host
	for group := 1; group <= s.Groups; group++ {
		err := host.StartOnDiskReplica(s.Addresses, false,
			func(uint64, uint64) sm.IOnDiskStateMachine { return nopStateMachine{} }, replicaConfig(uint64(group), s.Replica))
		if err != nil {
			return err
		}
		n.sessions = append(n.sessions, host.GetNoOPSession(uint64(group)))
	}
	n.Workers = loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return &proposer{n}, nil })
	return nil
}

func hostConfig(s OpenArgs) config.NodeHostConfig {
	store := config.GetTinyMemLogDBConfig()
	store.Shards = 1
	return config.NodeHostConfig{
		NodeHostDir:         s.Dir,
		RTTMillisecond:      uint64(tick / time.Millisecond),
		RaftAddress:         s.Addresses[s.Replica],
		MaxSendQueueSize:    queueBytes,
		MaxReceiveQueueSize: queueBytes,
		Expert: config.ExpertConfig{
			LogDB:  store,
			Engine: config.EngineConfig{ExecShards: 2, CommitShards: 1, ApplyShards: 4, SnapshotShards: 4, CloseShards: 4},
		},
	}
}

func replicaConfig(group, replica uint64) config.Config {
	return config.Config{
		ShardID: group, ReplicaID: replica,
		CheckQuorum: true, PreVote: true, OrderedConfigChange: true,
		ElectionRTT: electionTicks, HeartbeatRTT: heartbeatTicks,
		SnapshotEntries: snapshotEntries, CompactionOverhead: snapshotEntries / 4,
		MaxInMemLogSize: logBytes, DisableAutoCompactions: true,
	}
}

// WaitReady waits until every group accepts proposals.
func (n *Node) WaitReady(process.Empty, *process.Empty) error {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	for _, session := range n.sessions {
		for {
			attempt, stop := context.WithTimeout(ctx, time.Second)
			_, err := n.host.SyncPropose(attempt, session, make([]byte, commandBytes))
			if err == nil {
				stop()
				break
			}
			<-attempt.Done() // a rejection is immediate, so wait before retrying
			stop()
			if ctx.Err() != nil {
				return fmt.Errorf("group %d not ready: %w", session.ShardID, err)
			}
		}
	}
	return nil
}

// Close stops Dragonboat.
func (n *Node) Close() error {
	if n.host != nil {
		n.host.Close()
	}
	return nil
}

// proposer implements loadgen.Locker by proposing to each key's group.
type proposer struct{ node *Node }

func (p *proposer) Acquire(ctx context.Context, keys []string) error {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	for _, key := range keys {
		hash := fnv.New32a()
		hash.Write([]byte(key))
		session := p.node.sessions[int(hash.Sum32()%uint32(len(p.node.sessions)))]
		if _, err := p.node.host.SyncPropose(ctx, session, make([]byte, commandBytes)); err != nil {
			return err
		}
	}
	return nil
}

func (p *proposer) Release(context.Context) error { return nil }
func (p *proposer) Close() error                  { return nil }

// nopStateMachine is an on-disk state machine that stores nothing. Nodes never
// restart, so it does not track the applied index.
type nopStateMachine struct{}

func (nopStateMachine) Open(<-chan struct{}) (uint64, error)                 { return 0, nil }
func (nopStateMachine) Update(entries []sm.Entry) ([]sm.Entry, error)        { return entries, nil }
func (nopStateMachine) Lookup(any) (any, error)                              { return nil, nil }
func (nopStateMachine) Sync() error                                          { return nil }
func (nopStateMachine) PrepareSnapshot() (any, error)                        { return nil, nil }
func (nopStateMachine) SaveSnapshot(any, io.Writer, <-chan struct{}) error   { return nil }
func (nopStateMachine) RecoverFromSnapshot(io.Reader, <-chan struct{}) error { return nil }
func (nopStateMachine) Close() error                                         { return nil }
