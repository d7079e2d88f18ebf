package driver

import (
	"context"
	"sync"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/coordinator"
)

// Flood is the kind of request with which a faulty service floods a cluster. See flood.go.
type Flood string

// The floods.
const (
	FloodAcquires    Flood = "acquires"
	FloodReads       Flood = "reads"
	FloodWatches     Flood = "watches"
	FloodConnections Flood = "connections"
	FloodLists       Flood = "lists"
	FloodAttaches    Flood = "attaches"
	FloodBatches     Flood = "batches"
)

// Sharer is a Cluster that supports the noisy workloads, in which two services share it.
type Sharer interface {
	// Dial returns a Locker with a dedicated client of the service that behaves well. Its Release
	// fails if the lease was lost.
	Dial(ctx context.Context, ttl time.Duration) (loadgen.Locker, error)
	// StartFlood starts a process of the other service, and returns once it is flooding.
	StartFlood(ctx context.Context, kind Flood) (Flooder, error)
}

// Tenants is the number of tenants of a MultiTenant.
const Tenants = 12

// MultiTenant is a Cluster that supports the memory workloads.
type MultiTenant interface {
	LeaderKiller
	// ConnectTenant returns a new client of a tenant, which is less than Tenants. seed is the index
	// of a member.
	ConnectTenant(ctx context.Context, tenant, seed int) (*coordinator.Coordinator, error)
	// Occupy takes nearly all connections, sessions and watches of a member, and returns the number
	// of connections. Until ctx ends, it keeps them, and fills the member's buffers with reads of
	// key. It adds its goroutines to running.
	Occupy(ctx context.Context, member int, key string, running *sync.WaitGroup) (connections int, err error)
}

// Flooder is a process that floods a cluster.
type Flooder interface {
	// Stop ends the flood and the process.
	Stop(ctx context.Context) (FloodResult, error)
}

// FloodResult counts the operations of a flood.
type FloodResult struct {
	Completed, Failed uint64
	Duration          time.Duration
}
