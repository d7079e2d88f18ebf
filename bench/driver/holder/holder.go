// Package holder holds a lock in a child process, so that a workload can kill the
// holder.
package holder

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// Role is the child process role of a holder.
const Role = "holder"

const acquireTimeout = time.Minute

// Dialer returns a Locker connected to the server at address.
type Dialer func(ctx context.Context, address string, ttl time.Duration) (loadgen.Locker, error)

// Client is the RPC service of a holder process.
type Client struct {
	dialers map[string]Dialer
	locker  loadgen.Locker
}

// NewClient returns a client that uses dialers, keyed by system name.
func NewClient(dialers map[string]Dialer) process.Service { return &Client{dialers: dialers} }

// Lock identifies a server and the key to hold on it.
type Lock struct {
	System, Address, Key string
	TTL                  time.Duration
}

// Hold acquires a key and never releases it.
func (c *Client) Hold(l Lock, _ *process.Empty) error {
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
func (c *Client) Close() error { return nil }

// holder implements driver.Holder.
type holder struct {
	process *process.Process
	pool    driver.Pool
}

// Start starts a holder process and returns once it holds the lock. The returned
// Holder's Pool method returns pool.
func Start(ctx context.Context, dir string, l Lock, pool driver.Pool) (driver.Holder, error) {
	proc, err := process.StartRole(dir, "holder", Role)
	if err != nil {
		return nil, err
	}
	if err := proc.Call(ctx, "Hold", l, &process.Empty{}); err != nil {
		return nil, errors.Join(err, proc.Kill())
	}
	return &holder{proc, pool}, nil
}

func (h *holder) Pool() driver.Pool             { return h.pool }
func (h *holder) Kill() error                   { return h.process.Kill() }
func (h *holder) Restore(context.Context) error { return nil }
