package driver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/process"
)

// This file imitates a faulty service in a child process. The service repeats one kind of
// operation from many clients and goroutines, as fast as the cluster lets it.

// floodRole is the child process role of a flooder.
const floodRole = "flood"

// floodClient is one connection of the faulty service. It must be safe for concurrent use.
type floodClient interface {
	// Pair acquires and releases key.
	Pair(ctx context.Context, key string) error
	// Read reads the holder of key linearizably.
	Read(ctx context.Context, key string) error
	// Watch calls changed for each change of key, until ctx is done or the watch fails.
	Watch(ctx context.Context, key string, changed func()) error
	Close() error
}

// floodHolder is a floodClient that supports the floods of lists and attaches.
type floodHolder interface {
	floodClient
	// Hold acquires keys and keeps them until Close.
	Hold(ctx context.Context, l Load) error
	// List reads all keys that have the prefix.
	List(ctx context.Context, prefix string) error
}

// FloodConfig describes a flood.
type FloodConfig struct {
	System    string
	Kind      Flood
	Addresses []string // of the members
	Certs     string   // path of the credentials, in the system's own form
}

// floodDialer returns the nth client of a flood. It need not wait for a connection.
type floodDialer func(ctx context.Context, cfg FloodConfig, n int) (floodClient, error)

// floodShape is the number of clients of a flood, and of the goroutines and the leases of each.
type floodShape struct{ clients, goroutines, leases int }

var floodShapes = map[Flood]floodShape{
	FloodAcquires:    {clients: 30, goroutines: 200},
	FloodReads:       {clients: 100, goroutines: 200},
	FloodWatches:     {clients: 30, goroutines: 130}, // within the default quota on one member
	FloodConnections: {clients: 200, goroutines: 1},
	FloodLists:       {clients: 30, goroutines: 20, leases: 300},
	FloodAttaches:    {clients: 20, leases: 2500},
	FloodBatches:     {clients: 3000},
}

const (
	// hotKey is the key that all reads and watches name.
	hotKey = "flood/hot"
	// heldPrefix is the prefix of the leases that the clients keep.
	heldPrefix = "flood/held/"

	// errorDelay follows each failed operation. Some errors arise in the client library. Without a
	// delay, those would use up the processors without ever reaching the cluster.
	errorDelay = 100 * time.Millisecond
)

// floodService is the RPC service of a flooder process.
type floodService struct {
	dialers map[string]floodDialer

	clients []floodClient
	cancel  context.CancelFunc
	running sync.WaitGroup

	started           time.Time
	completed, failed atomic.Uint64
}

// newFloodService returns a service that uses dialers, keyed by system name.
func newFloodService(dialers map[string]floodDialer) process.Service {
	return &floodService{dialers: dialers}
}

// Start starts the flood.
func (s *floodService) Start(cfg FloodConfig, _ *process.Empty) error {
	dial := s.dialers[cfg.System]
	shape, known := floodShapes[cfg.Kind]
	if dial == nil || !known {
		return fmt.Errorf("flood: no flood of %s for %q", cfg.Kind, cfg.System)
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	if cfg.Kind == FloodBatches {
		return s.startEmptyBatches(ctx, cfg, shape.clients)
	}
	for n := range shape.clients {
		if cfg.Kind == FloodConnections {
			s.repeat(ctx, func() error { return connectAndRead(ctx, dial, cfg, n) })
			continue
		}
		client, err := dial(context.Background(), cfg, n)
		if err != nil {
			return err
		}
		s.clients = append(s.clients, client)
		if shape.leases > 0 {
			load := Load{Prefix: fmt.Sprintf("%s%d/%d", heldPrefix, n, os.Getpid()), Count: shape.leases, TTL: TTL}
			if err := client.(floodHolder).Hold(ctx, load); err != nil {
				return err
			}
		}
	}
	s.started = time.Now()
	for n, client := range s.clients {
		for i := range shape.goroutines {
			s.repeat(ctx, s.operation(ctx, cfg.Kind, client, fmt.Sprintf("flood/%d/%d", n, i)))
		}
	}
	if cfg.Kind == FloodAttaches {
		s.repeat(ctx, func() error { return s.reattach(ctx) })
	}
	if cfg.Kind == FloodWatches {
		writer := s.clients[0]
		s.repeat(ctx, func() error { return writer.Pair(ctx, hotKey) })
	}
	return nil
}

// operation returns what one goroutine repeats. No other goroutine uses ownKey.
func (s *floodService) operation(ctx context.Context, kind Flood, c floodClient, ownKey string) func() error {
	switch kind {
	case FloodAcquires:
		return func() error { return c.Pair(ctx, ownKey) }
	case FloodReads:
		return func() error { return c.Read(ctx, hotKey) }
	case FloodLists:
		return func() error { return c.(floodHolder).List(ctx, heldPrefix+"0/") }
	default:
		return func() error { return c.Watch(ctx, hotKey, func() { s.completed.Add(1) }) }
	}
}

// reattach shuts down all TCP connections of this process. Each client then dials and attaches
// again, and its member copies and sends all its leases. reattach returns when they all work again.
func (s *floodService) reattach(ctx context.Context) error {
	dir, err := os.Open("/dev/fd")
	if err != nil {
		return err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(0) // os.ReadDir fails on macOS (go.dev/issue/80143)
	for _, name := range names {
		fd, _ := strconv.Atoi(name)
		peer, _ := syscall.Getpeername(fd) // nil unless fd is a connection
		if _, isTCP := peer.(*syscall.SockaddrInet4); isTCP {
			_ = syscall.Shutdown(fd, syscall.SHUT_RDWR) // it may have closed meanwhile
		}
	}
	// The caller counts one operation, which is that of the remaining client.
	for _, client := range s.clients[1:] {
		if client.Read(ctx, hotKey) == nil {
			s.completed.Add(1)
		}
	}
	return errors.Join(err, s.clients[0].Read(ctx, hotKey))
}

func connectAndRead(ctx context.Context, dial floodDialer, cfg FloodConfig, n int) error {
	client, err := dial(ctx, cfg, n)
	if err != nil {
		return err
	}
	err = client.Read(ctx, hotKey)
	return errors.Join(err, client.Close())
}

// repeat calls operation on a new goroutine until ctx is done.
func (s *floodService) repeat(ctx context.Context, operation func() error) {
	s.running.Go(func() {
		for {
			err := operation()
			switch {
			case ctx.Err() != nil:
				return
			case err != nil:
				s.failed.Add(1)
				time.Sleep(errorDelay)
			default:
				s.completed.Add(1)
			}
		}
	})
}

// Count reports the operations since Start. It waits until one has succeeded. The operations of a
// flood all start together and share the cluster, so the first can take longer than a short turn,
// or time out.
func (s *floodService) Count(_ process.Empty, result *FloodResult) error {
	const maxWait = time.Minute // for a flood of which the system serves nothing
	for s.completed.Load() == 0 && time.Since(s.started) < maxWait {
		time.Sleep(errorDelay)
	}
	*result = FloodResult{Completed: s.completed.Load(), Failed: s.failed.Load(), Duration: time.Since(s.started)}
	return nil
}

// Close ends the flood. It closes the clients, because their locks would otherwise expire during a
// later turn.
func (s *floodService) Close() error {
	if s.cancel != nil {
		s.cancel()
	}
	s.running.Wait()
	var closing sync.WaitGroup
	for _, client := range s.clients {
		closing.Go(func() { _ = client.Close() }) // the cluster may have given up on it
	}
	closing.Wait()
	return nil
}

// flooder implements Flooder.
type flooder struct{ process *process.Process }

// startFlood starts a flooder process in dir.
func startFlood(ctx context.Context, dir string, cfg FloodConfig) (Flooder, error) {
	proc, err := process.StartRole(dir, "flood", floodRole)
	if err != nil {
		return nil, err
	}
	if err := proc.Call(ctx, "Start", cfg, &process.Empty{}); err != nil {
		return nil, errors.Join(err, proc.Kill())
	}
	return flooder{proc}, nil
}

func (f flooder) Stop(ctx context.Context) (FloodResult, error) {
	var result FloodResult
	if err := f.process.Call(ctx, "Count", process.Empty{}, &result); err != nil {
		return result, errors.Join(err, f.process.Kill())
	}
	return result, f.process.Stop(syscall.SIGTERM)
}
