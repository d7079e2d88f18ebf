// Package single implements driver.Cluster for a single external server whose
// clients run in the benchmark process.
package single

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/driver/holder"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

const pollInterval = 50 * time.Millisecond

// Program describes how to start, connect to and stop a server.
type Program struct {
	Name    string
	Command func(port int) (*exec.Cmd, error)
	Dial    holder.Dialer
	Stop    syscall.Signal // stops the server cleanly even with clients connected
}

type server struct {
	Program
	dir     string
	ports   *process.Ports
	process *process.Process
	pools   [driver.Members]*loadgen.Pool
}

// Open starts the server in dir and waits until it accepts connections.
func (p Program) Open(ctx context.Context, dir string) (driver.Cluster, error) {
	ports, err := process.ReservePorts(1)
	if err != nil {
		return nil, err
	}
	s := &server{Program: p, dir: dir, ports: ports}
	cmd, err := p.Command(ports.Port(0))
	if err == nil {
		s.process, err = process.Start(dir, p.Name, cmd)
	}
	if err != nil {
		ports.Free()
		return nil, err
	}
	for i := range s.pools {
		s.pools[i] = loadgen.NewPool(s.dial)
	}
	if err := s.waitReady(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *server) dial(ctx context.Context) (loadgen.Locker, error) {
	return s.Dial(ctx, s.ports.Address(0), driver.TTL)
}

func (s *server) waitReady(ctx context.Context) error {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		first, err := s.dial(ctx)
		if err == nil {
			return first.Close()
		}
		select {
		case <-ticker.C:
		case <-s.process.Exited():
			return fmt.Errorf("server exited: %w", s.process.OutputError())
		case <-ctx.Done():
			return fmt.Errorf("server not ready: %w", errors.Join(context.Cause(ctx), err))
		}
	}
}

// Pools implements driver.Cluster.
func (s *server) Pools() []driver.Pool { return driver.LocalPools(s.pools[:]) }

// PIDs implements driver.Cluster. Callers discover child processes themselves.
func (s *server) PIDs() []int { return []int{s.process.PID()} }

// Close implements driver.Cluster.
func (s *server) Close() error {
	defer s.ports.Free()
	return errors.Join(loadgen.CloseAll(s.pools[:]), s.process.Stop(s.Stop))
}

// Hold implements driver.HolderStarter.
func (s *server) Hold(ctx context.Context, key string, ttl time.Duration) (driver.Holder, error) {
	lock := holder.Lock{System: s.Name, Address: s.ports.Address(0), Key: key, TTL: ttl}
	return holder.Start(ctx, s.dir, lock, s.pools[0])
}
