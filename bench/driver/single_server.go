package driver

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// This file implements Cluster for a single external server whose
// clients run in the benchmark process.

const serverPollInterval = 50 * time.Millisecond

// serverProgram describes how to start, connect to and stop a server.
type serverProgram struct {
	Name    string
	Command func(port int) (*exec.Cmd, error)
	Dial    dialer
	Stop    syscall.Signal // stops the server cleanly even with clients connected
}

type singleServer struct {
	serverProgram
	dir     string
	ports   *process.Ports
	process *process.Process
	pools   [Members]*loadgen.Pool
}

// Open starts the server in dir and waits until it accepts connections.
func (p serverProgram) Open(ctx context.Context, dir string) (Cluster, error) {
	ports, err := process.ReservePorts(1)
	if err != nil {
		return nil, err
	}
	s := &singleServer{serverProgram: p, dir: dir, ports: ports}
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

func (s *singleServer) dial(ctx context.Context) (loadgen.Locker, error) {
	return s.Dial(ctx, s.ports.Address(0), TTL)
}

func (s *singleServer) waitReady(ctx context.Context) error {
	ticker := time.NewTicker(serverPollInterval)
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

// Pools implements Cluster.
func (s *singleServer) Pools() []Pool { return LocalPools(s.pools[:]) }

// PIDs implements Cluster. Callers discover child processes themselves.
func (s *singleServer) PIDs() []int { return []int{s.process.PID()} }

// Close implements Cluster.
func (s *singleServer) Close() error {
	defer s.ports.Free()
	return errors.Join(loadgen.CloseAll(s.pools[:]), s.process.Stop(s.Stop))
}

// Hold implements HolderStarter.
func (s *singleServer) Hold(ctx context.Context, key string, ttl time.Duration) (Holder, error) {
	lock := HolderArgs{System: s.Name, Address: s.ports.Address(0), Key: key, TTL: ttl}
	return startHolder(ctx, s.dir, lock, s.pools[0])
}
