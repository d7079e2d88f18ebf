// Package bridge lets package coordinator and the other packages of this repository call each other
// without adding to their public APIs.
//
// An exported type embeds a [Seam] under an unexported alias. The Seam's only method is unexported, so
// its value can be read only with [Of], which other repositories cannot import. The compiler infers
// the type of the value, and so checks every use:
//
//	bridge.Of(c).Counters() // c is a *coordinator.Coordinator
//
// coordinator/internals.go lists what that package offers in this way.
package bridge

import (
	"context"
	"log/slog"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// A Seam holds a value that only this repository can read.
type Seam[T any] struct{ value T }

// NewSeam returns a Seam that holds value.
func NewSeam[T any](value T) Seam[T] { return Seam[T]{value} }

func (s Seam[T]) get() T { return s.value }

// Embedder is implemented by the types that embed a Seam[T], directly or through another type.
type Embedder[T any] interface{ get() T }

// Of returns the value of the Seam that e embeds.
func Of[T any](e Embedder[T]) T { return e.get() }

// ObserverHooks lets an observer take part in Open and Connect, by embedding a Seam that holds them.
// C is *coordinator.Coordinator, which this package cannot import. A hook may be nil, and must not block.
type ObserverHooks[C any] struct {
	// OnLogger receives the configuration's Logger, which may be nil, before the first event.
	OnLogger func(*slog.Logger)
	// OnOpen receives the Coordinator just before Open or Connect returns it.
	OnOpen func(C)
}

// Member is what OpenMember needs to know about a member.
type Member struct {
	Node            statemachine.NodeID
	Name            string
	ElectionTimeout time.Duration
	MaxTTL          time.Duration
	// Problems lists the member's invalid settings. OpenMember reports them together with the
	// problems of the ClientConfig.
	Problems []error
	// OpenHost is called once, if there are no problems.
	OpenHost func(context.Context, Process) (Host, error)
}

// Process is what a Host shares with the callers' side of its process.
type Process struct {
	Endpoint *transport.Endpoint // nil if the member has no TLS setting, and so no network
	Logger   *slog.Logger        // never blocks
	Env      hooks.Env
	// WrapRejection converts a rejected handshake into a *protocol.PeerRejectedError.
	WrapRejection func(*transport.RejectedError) error
}

// Host is implemented by package host.
type Host interface {
	protocol.Host
	// Controls returns the test controls. kill becomes Controls.Kill.
	Controls(kill func() error) hooks.Controls
	// SeedsClient returns a client whose rounds start with this member.
	SeedsClient() seeds.Client
}

// Time limits for the steps of Coordinator.Close, from which member.Config.MaxCloseDuration
// is derived.
const (
	// DrainTimeout is the time for the holders to release their leases.
	DrainTimeout = time.Second
	// HandoverElections is the time for a spare to replace a member, in election timeouts.
	HandoverElections = 10
	// CloseSessionElections is the time for closing the sessions, and ResignElections the time for
	// transferring leadership. Both are in election timeouts.
	CloseSessionElections = 2
	ResignElections       = 1
	// FlushTimeout is the time for the observers and the log handler to empty their queues.
	FlushTimeout = time.Second
	// storageStopTimeout is the time for stopping the replicas and closing their storage.
	storageStopTimeout = 28 * time.Second
)

// StopTimeout returns how long Close waits for all of its steps together, except for those that
// DrainTimeout and FlushTimeout bound.
func StopTimeout(election time.Duration) time.Duration {
	return (CloseSessionElections+ResignElections)*election + storageStopTimeout
}

// Counters lets a test verify that an injected fault had the intended effect on a process. All
// values are totals since Open or Connect.
type Counters struct {
	// Lost leases, by reason. LostExpired counts leases that the group removed
	// before the holder detected the loss.
	LostRenewalTimeout, LostMaxHold, LostExpired uint64

	Deadlocks     uint64 // acquires that failed with ErrWouldDeadlock
	Retries       uint64 // repeated proposals
	RenewFailures uint64 // times that renewal started failing
	Expiries      uint64 // this process's leases that a group expired
	LeaderChanges uint64 // changes of leader or term in all groups
}
