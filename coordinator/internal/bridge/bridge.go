// Package bridge gives the other packages of this repository access to unexported parts of package
// coordinator, which sets the variables below when it is initialized.
//
// Their signatures mention types of package coordinator, which imports this package. To avoid
// an import cycle, they are declared as any.
package bridge

import (
	"context"
	"log/slog"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/recoveryrpc"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// OpenMember starts a Coordinator that has replicas. It uses the fields of the ClientConfig
// that member.Config also has.
//
//	func(context.Context, coordinator.ClientConfig, Member) (*coordinator.Coordinator, error)
var OpenMember any

// ReadClientConfig parses and validates a client's settings. It adds their problems to the Env.
//
//	func(context.Context, *setting.Env) coordinator.ClientConfig
var ReadClientConfig any

// ReadCommonConfig parses the settings that members and clients share, except for TLS, which a single
// node does not need.
//
//	func(*setting.Env) coordinator.ClientConfig
var ReadCommonConfig any

// ValidateCommonConfig applies the defaults, makes the checks of OpenMember and returns the completed
// ClientConfig. It uses only the durations of the Member.
//
//	func(coordinator.ClientConfig, *setting.Checker, Member) coordinator.ClientConfig
var ValidateCommonConfig any

// ResolveOptions reads acquire options, which are opaque.
//
//	func(c *Coordinator, keys []string, opts []AcquireOption) (access []Access, ttl, minHold, lockDelay time.Duration, cached bool)
var ResolveOptions any

// EndsDelay reports whether revoke options include WithEndDelay.
//
//	func(opts []RevokeOption) bool
var EndsDelay any

// StatusOf is like Coordinator.Status, but calls edit for each group before it reads the next.
//
//	func(c *Coordinator, edit func(*GroupStatus)) Status
var StatusOf any

// UnavailableGroups returns all groups that a *coordinator.Coordinator cannot reach. Ready names only
// the first, and none if it has another reason to fail.
var UnavailableGroups func(coordinator any) []int

// SingleHolder is an option for packages that forward acquire options from their own callers,
// but rely on being the only holder. It makes the request invalid if another option allows
// several holders or hides a change of holder from other processes.
//
//	coordinator.AcquireOption
var SingleHolder any

// Member is what OpenMember needs to know about a member.
type Member struct {
	Node            statemachine.NodeID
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
	// RecoveryClient returns a client that knows this member and its peers.
	RecoveryClient() recoveryrpc.Client
}

// RecoveryClientOf returns the means by which a *coordinator.Coordinator reaches the recovery
// service of the nodes. It fails if the Coordinator is closed.
var RecoveryClientOf func(coordinator any) (recoveryrpc.Client, error)

// ChangeCatalog commits a change through a *coordinator.Coordinator, and sets its ID and By. It
// blocks and fails like Coordinator.AddMember. op becomes the Op of the error.
var ChangeCatalog func(ctx context.Context, coordinator any, op string, ch catalog.Change) error

// ReadUsage reads the usage of all groups and the connections of all members. It blocks and fails like
// access.Clients.
var ReadUsage func(ctx context.Context, coordinator any, op string) (protocol.Usage, error)

// ReadAccess returns the part of the cluster's rules that the caller may see. It blocks and fails like
// access.Policies.
var ReadAccess func(ctx context.Context, coordinator any, op string) (policy.Rules, error)

// WaitEvictions blocks until every group has applied the evictions and readmissions that were
// committed before the call. If ctx is done first, the error has OutcomeApplied.
var WaitEvictions func(ctx context.Context, coordinator any, op string) error

// EvictableName returns the name of a *coordinator.Coordinator, or "" if it is a member or an admin.
var EvictableName func(coordinator any) string

// MarkInterrupted makes the lock-delay of a *coordinator.Lease apply even after Release, as it does
// after a panic in Do.
var MarkInterrupted func(lease any)

// Time limits for the steps of Coordinator.Close, from which member.Config.MaxCloseDuration
// is derived.
const (
	// DrainTimeout is the time for the holders to release their leases.
	DrainTimeout = time.Second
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

// CountersOf returns the Counters of a *coordinator.Coordinator.
var CountersOf func(coordinator any) Counters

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
