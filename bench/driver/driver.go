// Package driver defines the interfaces between the benchmark and a lock system.
// It implements them for each system, in the files that have its name.
package driver

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// Driver starts clusters of one lock system.
type Driver interface {
	// Name returns the system's name in the -peers flag.
	Name() string
	// Version returns the system's version.
	Version() string
	// Missing describes a missing dependency and how to install it, or returns "" if
	// the system can run.
	Missing() string
	// Open starts an empty cluster and waits until it is ready. On error, no process
	// is left running.
	Open(ctx context.Context, s Config) (Cluster, error)
}

// Roles returns the services that this program can run as a child process.
func Roles() map[string]func() process.Service {
	return map[string]func() process.Service{
		palisadeRole:    newPalisadeNode,
		floorRole:       newFloorNode,
		etcdRole:        newEtcdServer,
		applicationRole: func() process.Service { return &applicationService{} },
		floodRole: func() process.Service {
			return newFloodService(map[string]floodDialer{"clients": dialPalisadeFlood, "etcd": dialEtcdFlood})
		},
		holderRole: func() process.Service {
			return newHolderService(map[string]dialer{
				"clients": dialPalisade, "etcd": dialEtcd, "zookeeper": dialZooKeeper, "redis": dialRedis, "postgres": dialPostgres,
			})
		},
	}
}

// Config configures a cluster.
type Config struct {
	// Program is the build of this benchmark that runs Palisade's members. The default is this one.
	Program string
	// Dir is an empty directory for the cluster's files.
	Dir string
	// Groups is the number of Raft groups of a Sharded driver. Zero selects its
	// default.
	Groups int
	// Members is the cluster size of a Sharded driver. Zero selects three.
	Members int
	// ClientProcesses is the number of Palisade clients that each have a process of their own; see
	// Loader.
	ClientProcesses int
	// ClientPerWorker gives each worker of the clients and etcd drivers its own client, which uses
	// the leader. The workers of ZooKeeper, Redis and PostgreSQL always have their own.
	ClientPerWorker bool
	// Delay is the time for which proxies hold back data between Palisade members, in each
	// direction. Zero means no proxies. With Routed, it also applies to the members' connections to
	// PostgreSQL.
	Delay time.Duration
	// LogBandwidth limits the Raft log of each Palisade member, in bytes per second. Zero means
	// no limit.
	LogBandwidth int
	// Routed makes each Palisade member serve a share of the accounts; see Caller.
	Routed bool
	// TLS enables mutual TLS on all connections. Only the palisade, clients and etcd drivers
	// support it.
	TLS bool
}

// Sharded is a Driver whose system shards keys over Raft groups.
type Sharded interface {
	// DefaultGroups returns the default number of groups.
	DefaultGroups() int
}

// Members is the default cluster size of replicated systems.
const Members = 3

// Replicas is the number of members that store each Raft group.
const Replicas = 3

// TTL is the default time to live of sessions and leases.
const TTL = 15 * time.Second

// Cluster is a running instance of a system.
type Cluster interface {
	// Pools returns the worker pools, by default three. In a replicated system, pool i
	// uses member i, unless its client selects a member itself.
	Pools() []Pool
	// PIDs returns the members' process IDs.
	PIDs() []int
	// Close stops all members. It must be called only once.
	Close() error
}

// Pool is a loadgen.Pool in this process or in a child process.
type Pool interface {
	// Prepare opens lockers for the given number of workers.
	Prepare(ctx context.Context, workers int) error
	// Run executes a plan.
	Run(ctx context.Context, p loadgen.Plan) (loadgen.Result, error)
}

// LeaderKiller is a Cluster that supports the leader failover workload.
type LeaderKiller interface {
	// Leader returns the zero-based index of the leader for key.
	Leader(ctx context.Context, key string) (int, error)
	// Kill sends SIGKILL to a member and waits for it to exit.
	Kill(member int) error
	// RestartMember starts a killed member and waits until it is ready.
	RestartMember(ctx context.Context, member int) error
}

// Stopper is a Cluster whose members can stop gracefully.
type Stopper interface {
	LeaderKiller
	// Stop shuts a member down gracefully and waits for it to exit.
	Stop(member int) error
}

// Replacer is a Cluster whose members can hand over to new processes.
type Replacer interface {
	// Replace starts a spare, and shuts a member down once that has replaced it. The member cannot
	// be restarted or replaced afterwards.
	Replace(ctx context.Context, member int) error
}

// Tagger is a Cluster whose keys can be assigned to groups.
type Tagger interface {
	// Tags returns a key prefix for each group. The prefixes have the same length.
	Tags(ctx context.Context) ([]string, error)
}

// Counter is a Cluster whose members have Counters.
type Counter interface {
	// Counters returns the counters of each member. Unlike Stats, it does not collect garbage.
	Counters(ctx context.Context) ([]Counters, error)
}

// Counters holds a member's totals since it started.
type Counters struct {
	Allocated uint64 // bytes of heap
	Syncs     uint64 // of its Raft log
	// LogBusy is the time that its log writes have needed at Config.LogBandwidth.
	LogBusy time.Duration
}

// HolderStarter is a Cluster that supports the holder crash workload.
type HolderStarter interface {
	// Hold acquires key in a process other than the leader, and holds it until that
	// process is killed.
	Hold(ctx context.Context, key string, ttl time.Duration) (Holder, error)
}

// Holder is a process that holds a key.
type Holder interface {
	// Pool returns a worker pool that survives the holder.
	Pool() Pool
	// Kill sends SIGKILL to the process and waits for it to exit.
	Kill() error
	// Restore restarts the process if it was a cluster member.
	Restore(ctx context.Context) error
}

// Connector is a Cluster that supports the workloads with many clients.
type Connector interface {
	// Connect returns a Locker with a dedicated client. It need not wait for a
	// connection.
	Connect(ctx context.Context) (loadgen.Locker, error)
	// OpenSpare is like Connect, but the Locker has a spare instead of a client.
	OpenSpare(ctx context.Context) (loadgen.Locker, error)
	// Stats returns the statistics of each member.
	Stats(ctx context.Context) ([]Stats, error)
}

// ClientServer is a Cluster that supports the workloads with thousands of clients.
type ClientServer interface {
	Stopper
	Counter
	// NewClient returns a client that knows all members.
	NewClient(ctx context.Context) (Client, error)
}

// Client has its own connections and session. It is safe for concurrent use with distinct keys.
type Client interface {
	Acquire(ctx context.Context, key string) (Lease, error)
	Close() error
}

// Lease is a key that a Client holds.
type Lease interface {
	// Err returns an error if the lease was lost.
	Err() error
	Release(ctx context.Context) error
}

// LocalPools converts in-process pools to the Pool interface.
func LocalPools(list []*loadgen.Pool) []Pool {
	var pools []Pool
	for _, s := range list {
		pools = append(pools, s)
	}
	return pools
}

// Stats describes a member's memory use and lock state.
type Stats struct {
	Heap, Stacks uint64 // bytes in use after a garbage collection
	Leases       int    // in this member's replicas
	// Batches counts the log entries this member has proposed since it started.
	Batches uint64
}

// Load describes the leases for a Fill to hold.
type Load struct {
	Prefix string
	Count  int
	TTL    time.Duration
}

// Loader is a Cluster that supports the capacity workloads, given Config.ClientProcesses.
type Loader interface {
	// Fill acquires and holds keys in a client process.
	Fill(ctx context.Context, client int, l Load) error
	// Stats returns the statistics of each member.
	Stats(ctx context.Context) ([]Stats, error)
	// ClientStats returns those of each client process. It fails if a lease from Fill was lost.
	ClientStats(ctx context.Context) ([]Stats, error)
	// Restart kills and restarts all members, and waits until they are ready.
	Restart(ctx context.Context) error
	// Rebuild restarts a member with an empty directory, and waits until it has that many leases.
	Rebuild(ctx context.Context, member, leases int) error
}
