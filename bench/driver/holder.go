package driver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// This file holds a lock in a child process, so that a workload can kill the
// holder.

// holderRole is the child process role of a holder.
const holderRole = "holder"

const acquireTimeout = time.Minute

// dialer returns a Locker connected to the server at address.
type dialer func(ctx context.Context, address string, ttl time.Duration) (loadgen.Locker, error)

// holderService is the RPC service of a holder process.
type holderService struct {
	dialers map[string]dialer
	locker  loadgen.Locker
}

// newHolderService returns a client that uses dialers, keyed by system name.
func newHolderService(dialers map[string]dialer) process.Service {
	return &holderService{dialers: dialers}
}

// HolderArgs identifies a server and the key to hold on it.
type HolderArgs struct {
	System, Address, Key string
	TTL                  time.Duration
}

// Hold acquires a key and never releases it.
func (c *holderService) Hold(l HolderArgs, _ *process.Empty) error {
	dial := c.dialers[l.System]
	if dial == nil {
		return fmt.Errorf("holder: no client for %q", l.System)
	}
	ctx, cancel := context.WithTimeout(context.Background(), acquireTimeout)
	defer cancel()
	locker, err := dial(context.Background(), l.Address, l.TTL)
	if err != nil {
		return err
	}
	c.locker = locker
	return locker.Acquire(ctx, []string{l.Key})
}

// Close does nothing. The process is expected to be killed.
func (c *holderService) Close() error { return nil }

// holderProcess implements Holder.
type holderProcess struct {
	process *process.Process
	pool    Pool
}

// startHolder starts a holder process and returns once it holds the lock. The returned
// Holder's Pool method returns pool.
func startHolder(ctx context.Context, dir string, l HolderArgs, pool Pool) (Holder, error) {
	proc, err := process.StartRole(dir, "holder", holderRole)
	if err != nil {
		return nil, err
	}
	if err := proc.Call(ctx, "Hold", l, &process.Empty{}); err != nil {
		return nil, errors.Join(err, proc.Kill())
	}
	return &holderProcess{proc, pool}, nil
}

func (h *holderProcess) Pool() Pool                    { return h.pool }
func (h *holderProcess) Kill() error                   { return h.process.Kill() }
func (h *holderProcess) Restore(context.Context) error { return nil }
