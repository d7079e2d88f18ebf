package driver

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"runtime/metrics"
	"syscall"
	"time"
	"unsafe"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator"
)

// ApplicationHost is a Cluster that supports the busy workloads.
type ApplicationHost interface {
	// Applications returns three processes that serve PrepareApplication, RunApplication and
	// StopApplication. It must be called only once. Close stops the processes.
	Applications(ctx context.Context) ([]*process.Process, error)
	// Terms returns the highest term of each Raft group on any member.
	Terms(ctx context.Context) ([]uint64, error)
}

// ApplicationConfig configures an application's process.
type ApplicationConfig struct {
	Procs     int           // GOMAXPROCS
	TTL       time.Duration // of all leases
	HeapBytes int           // of small objects that stay reachable
	Plan      loadgen.ApplicationPlan
}

// ApplicationReply is the result of StopApplication.
type ApplicationReply struct {
	Result    loadgen.ApplicationResult
	LeaseLost bool
	// Utilization is the fraction of the time in which the Go processors were not idle.
	Utilization float64
}

// applicationRole is the child process role of an application that does not use Palisade.
const applicationRole = "application"

// applicationService is the RPC service of an application. palisadeNode embeds it.
type applicationService struct {
	// acquire is nil without a lock system.
	acquire func(ctx context.Context, key string) (Lease, error)
	// call, if set, takes the place of each pair.
	call func(ctx context.Context) error

	config      ApplicationConfig
	heap        []*heapObject
	held        Lease
	application *loadgen.Application
	idle, total float64 // processorTimes before the load
}

// heapObject consists of pointers, so that the garbage collector must scan it.
type heapObject [16]*byte

// ConnectEtcd makes the application a client of a comma-separated list of etcd members.
func (s *applicationService) ConnectEtcd(addresses string, _ *process.Empty) error {
	client, err := newEtcdClient(addresses, "")
	if err != nil {
		return err
	}
	shared := &etcdFloodClient{client: client}
	s.acquire = func(ctx context.Context, key string) (Lease, error) {
		return shared.acquireWithTTL(ctx, key, s.config.TTL)
	}
	return nil
}

// usePalisade makes the application use a member or a client.
func (s *applicationService) usePalisade(node *coordinator.Coordinator) {
	s.acquire = func(ctx context.Context, key string) (Lease, error) {
		return node.Acquire(ctx, key, coordinator.WithTTL(s.config.TTL))
	}
}

// PrepareApplication configures the process, and acquires the lease that it holds throughout.
func (s *applicationService) PrepareApplication(cfg ApplicationConfig, _ *process.Empty) (err error) {
	s.config = cfg
	runtime.GOMAXPROCS(cfg.Procs)
	s.heap = make([]*heapObject, cfg.HeapBytes/int(unsafe.Sizeof(heapObject{})))
	for i := range s.heap {
		s.heap[i] = new(heapObject)
	}
	if s.acquire == nil {
		s.config.Plan.PairsPerSecond = 0
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), acquireTimeout)
	defer cancel()
	s.held, err = s.acquire(ctx, fmt.Sprint("busy/held/", cfg.Plan.Index))
	return err
}

// RunApplication calls loadgen.RunApplication.
func (s *applicationService) RunApplication(_ process.Empty, _ *process.Empty) error {
	s.idle, s.total = processorTimes()
	s.application = loadgen.RunApplication(s.config.Plan, func(ctx context.Context, key string) (func(context.Context) error, error) {
		if s.call != nil {
			return func(context.Context) error { return nil }, s.call(ctx)
		}
		lease, err := s.acquire(ctx, key)
		if err != nil {
			return nil, err
		}
		return lease.Release, nil
	})
	return nil
}

// StopApplication ends the load and reports the measurements.
func (s *applicationService) StopApplication(_ process.Empty, reply *ApplicationReply) error {
	reply.Result = s.application.Stop()
	reply.LeaseLost = s.held != nil && s.held.Err() != nil
	idle, total := processorTimes()
	reply.Utilization = 1 - (idle-s.idle)/(total-s.total)
	return nil
}

// Close does nothing. The cluster stops together with the application.
func (s *applicationService) Close() error { return nil }

// processorTimes returns the idle time and the total time of the Go processors, in seconds.
func processorTimes() (idle, total float64) {
	runtime.GC() // the runtime updates these metrics only in a collection
	samples := []metrics.Sample{{Name: "/cpu/classes/idle:cpu-seconds"}, {Name: "/cpu/classes/total:cpu-seconds"}}
	metrics.Read(samples)
	return samples[0].Value.Float64(), samples[1].Value.Float64()
}

// startApplications starts three processes in applicationRole.
func startApplications(dir string) ([]*process.Process, error) {
	var started []*process.Process
	for i := range Members {
		proc, err := process.StartRole(dir, fmt.Sprint(applicationRole, i+1), applicationRole)
		if err != nil {
			return nil, errors.Join(err, process.StopAll(started, syscall.SIGTERM))
		}
		started = append(started, proc)
	}
	return started, nil
}

// None is the baseline of the busy workloads: applications without a lock system.
type None struct{}

// Name implements Driver.
func (None) Name() string { return "none" }

// Version implements Driver.
func (None) Version() string { return "this checkout" }

// Missing implements Driver.
func (None) Missing() string { return "" }

// Open implements Driver.
func (None) Open(_ context.Context, s Config) (Cluster, error) {
	applications, err := startApplications(s.Dir)
	return noneCluster(applications), err
}

// noneCluster implements Cluster and ApplicationHost. It has applications, but no members.
type noneCluster []*process.Process

func (c noneCluster) Pools() []Pool { return nil }
func (c noneCluster) PIDs() []int   { return nil }
func (c noneCluster) Close() error  { return process.StopAll(c, syscall.SIGTERM) }

func (c noneCluster) Applications(context.Context) ([]*process.Process, error) { return c, nil }
func (c noneCluster) Terms(context.Context) ([]uint64, error)                  { return nil, nil }
