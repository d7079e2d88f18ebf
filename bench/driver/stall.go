package driver

import (
	"context"
	"time"
)

// Operation is something that a client does with a large state.
type Operation struct {
	Name string
	// Run performs the operation. One that is quick repeats for a few seconds.
	Run func(context.Context) error
}

// Staller is a Cluster that supports the stall workloads. Its methods build a large state on new
// clients, and return the operations to run on it, in order. Calling stop closes the clients.
type Staller interface {
	Cluster
	// ManyLeases makes one client hold leases on as many keys, and queues readers for one more.
	ManyLeases(ctx context.Context, leases, readers int) (_ []Operation, stop func() error, _ error)
	// LongQueue makes one client queue requests that all have the same 128 keys, and connects
	// further clients that inspect one of them.
	LongQueue(ctx context.Context, requests, inspectors int) (_ []Operation, stop func() error, _ error)
	// HoldOnMembers makes each member hold one key with the given prefix.
	HoldOnMembers(ctx context.Context, prefix string, ttl time.Duration) error
	// CheckHeld returns an error if a member has lost that lease.
	CheckHeld(ctx context.Context) error
}
