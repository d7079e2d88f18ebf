package coordinator

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// Causes of failed operations. Test for them with [errors.Is].
var (
	// ErrLocked is returned by TryAcquire and TryAcquireAll when a key has a conflicting
	// holder or an earlier waiter. The error is also a *LockedError.
	ErrLocked = errors.New("key is locked")

	// ErrQueueFull means that Limits.MaxWaiters, Limits.MaxRequests or one of the
	// members' ClientLimits was reached.
	ErrQueueFull = errors.New("queue full")

	// ErrLeaseLost means that the lease ended before it was released. Another
	// caller may now hold the key.
	ErrLeaseLost = errors.New("lease lost")

	// ErrReleased means that the holder released the lease.
	ErrReleased = errors.New("lease released")

	// ErrUnavailable marks a temporary failure, such as a loss of quorum. The error
	// also wraps the cause. The call may be retried.
	ErrUnavailable = errors.New("unavailable")

	// ErrWouldDeadlock means that the call would wait forever for a lease that its own
	// context derives from, directly or through other callers. The error is also a
	// *DeadlockError. The caller still holds that lease, and must release it before retrying.
	//
	// A direct conflict, such as upgrading a shared lease, fails immediately; TryAcquire
	// reports it as ErrLocked. A cycle is detected about one second after it forms, and only
	// one of its calls fails. Detection requires every nested acquire in the cycle to use a
	// context from Do, Lease.Context or Lease.Bind.
	ErrWouldDeadlock = errors.New("deadlock")

	// ErrModeMismatch means that a key was used both as a semaphore and as a lock, or with two
	// different capacities. The message names both uses.
	ErrModeMismatch = errors.New("mode mismatch")

	// ErrRevoked means that Coordinator.Revoke ended the lease or the waiting request. The
	// error is also a *RevokedError.
	ErrRevoked = errors.New("revoked")

	// ErrNotFound is returned by Revoke if no lease or waiter has the given key and token.
	ErrNotFound = errors.New("not found")

	// ErrTokensExhausted means that the key's group has issued the last fencing
	// token of its epoch. The condition is permanent; see Config.Epoch.
	ErrTokensExhausted = token.ErrExhausted

	// ErrInvalid means that an argument is invalid. The call had no effect.
	ErrInvalid error = catalog.ErrInvalid

	// ErrClosed means that the Coordinator is closed, is shutting down or has
	// stopped after a fatal error.
	ErrClosed = errors.New("coordinator closed")

	// ErrDiskSpace means that a member is low on disk space. If that member is this
	// process, the error is also a *DiskSpaceError. Except in member.Open, it also
	// matches ErrUnavailable, because the member recovers when space is freed.
	ErrDiskSpace = protocol.ErrDiskSpace

	// ErrPeerRejected means that a handshake between this process and a member was
	// rejected. The error is also a *PeerRejectedError.
	ErrPeerRejected = errors.New("peer rejected")

	// ErrClusterChanged means that the cluster was recovered or bootstrapped again.
	//
	// A client moves to a new cluster that has a higher epoch. Its leases are lost with
	// this cause, and waiting acquires start again there. It never moves to the same or a
	// lower epoch, where fencing tokens could repeat; calls then time out with this error
	// and ErrUnavailable.
	//
	// The error is fatal to a member that was left out of a recovery, and to any process
	// that finds committed log entries missing.
	ErrClusterChanged = protocol.ErrClusterChanged
)

var (
	errNoResponse = errors.New("timed out waiting for the cluster")
	errNodeFull   = fmt.Errorf("%w: process has reached Limits.MaxRequests", ErrQueueFull)
	errNilContext = fmt.Errorf("%w: context is nil", ErrInvalid)
	errNilFunc    = fmt.Errorf("%w: function is nil", ErrInvalid)
	errNilLease   = fmt.Errorf("%w: lease is nil", ErrLeaseLost)
)

// Outcome reports whether a failed operation took effect.
type Outcome uint8

// The outcomes.
const (
	// OutcomeUnknown means that the operation may have taken effect. No cleanup is
	// needed: the Coordinator withdraws a failed acquire and retries a failed release.
	OutcomeUnknown Outcome = iota

	// OutcomeNotApplied means that the operation had no effect.
	OutcomeNotApplied

	// OutcomeApplied means that the operation took effect despite the error. For Do
	// and DoAll it means that the lease was acquired and the function was called.
	OutcomeApplied
)

func (o Outcome) String() string { return enumName(o, "unknown", "not applied", "applied") }

// Error records a failed operation and its cause.
type Error struct {
	Op      string // method name
	Key     string // abbreviated key or keys, if any; for display only
	Outcome Outcome
	Err     error
}

func (e *Error) Error() string {
	op, outcome := e.Op, e.Outcome.String()
	switch {
	case e.Outcome == OutcomeUnknown:
		outcome = "outcome unknown"
	case e.Outcome == OutcomeApplied && (op == "Do" || op == "DoAll"):
		outcome = "acquired" // "applied" would suggest that the function succeeded
	}
	if e.Key != "" {
		op += " " + strconv.Quote(e.Key)
	}
	return fmt.Sprintf("palisade: %s (%s): %v", op, outcome, e.Err)
}

// Unwrap returns e.Err.
func (e *Error) Unwrap() error { return e.Err }

// LockedError provides the details of [ErrLocked].
type LockedError struct {
	// Holders lists the oldest lease on each key, which may have ended; see Holder.Delay. It
	// is empty if the keys are free but reserved by an earlier waiter.
	Holders []Holder
}

func (e *LockedError) Error() string {
	return fmt.Sprintf("%v: %s", ErrLocked, formatHolders(e.Holders))
}

// Is reports whether target is [ErrLocked].
func (e *LockedError) Is(target error) bool { return target == ErrLocked }

// DiskSpaceError provides the details of [ErrDiskSpace].
type DiskSpaceError struct {
	Dir         string
	FreeBytes   uint64
	NeededBytes uint64 // member.MinFreeDiskBytes in member.Open, member.ResumeFreeDiskBytes afterwards
}

func (e *DiskSpaceError) Error() string { return (*protocol.DiskSpaceError)(e).Error() }

// Is reports whether target is [ErrDiskSpace].
func (e *DiskSpaceError) Is(target error) bool { return target == ErrDiskSpace }

// publicError replaces internal error types with their public equivalents.
func publicError(err error) error {
	var disk *protocol.DiskSpaceError
	if errors.As(err, &disk) {
		return (*DiskSpaceError)(disk)
	}
	return err
}

// RejectReason is the reason for a rejected handshake.
type RejectReason string

// These reasons are fatal to the rejected member. Its calls fail with [ErrClosed],
// member.ErrRolledBack and the [*PeerRejectedError].
const (
	RejectStaleDataDir  RejectReason = "stale_data_dir" // the data directory is an old copy
	RejectDuplicateNode RejectReason = "duplicate_node" // another process uses a copy of the directory
)

// After a rejection for one of these reasons, both sides keep retrying.
const (
	RejectDirectory   RejectReason = "directory"   // the data directory was wiped or replaced
	RejectAddress     RejectReason = "address"     // a different node listens at the peer's address
	RejectCluster     RejectReason = "cluster"     // the cluster names, IDs or bootstrap configs differ
	RejectCertificate RejectReason = "certificate" // TLS verification failed
	RejectIdentity    RejectReason = "identity"    // the certificate names another node, role or cluster
	RejectProtocol    RejectReason = "protocol"    // the two sides share no protocol version
	RejectHandshake   RejectReason = "handshake"   // not a Palisade node, or only one side uses TLS
	RejectStorage     RejectReason = "storage"     // the peer record could not be saved
	RejectPeerFailed  RejectReason = "peer_failed" // the peer has stopped after a fatal error
	RejectOther       RejectReason = "other"       // see PeerRejectedError.Detail
)

// PeerRejectedError provides the details of [ErrPeerRejected].
type PeerRejectedError struct {
	Peer    NodeID // the ID that the peer reported, or 0
	Address string // the address that was dialed, if any
	ByPeer  bool   // true if the peer rejected this process, false for the reverse
	Reason  RejectReason
	Detail  string // description of the problem
	Advice  string // suggested fix
}

func (e *PeerRejectedError) Error() string {
	peer := "peer"
	if e.Peer != 0 {
		peer = fmt.Sprintf("node %d", e.Peer)
	}
	if e.Address != "" {
		peer += " at " + e.Address
	}
	if e.ByPeer {
		return fmt.Sprintf("%s rejected this process (%s): %s: %s", peer, e.Reason, e.Detail, e.Advice)
	}
	return fmt.Sprintf("this process rejected %s (%s): %s: %s", peer, e.Reason, e.Detail, e.Advice)
}

// Is reports whether target is [ErrPeerRejected].
func (e *PeerRejectedError) Is(target error) bool { return target == ErrPeerRejected }

// rejections maps handshake rejection codes to public reasons and advice.
var rejections = map[transport.Code]struct {
	reason RejectReason
	advice string
}{
	protocol.CodeDirectory:     {RejectDirectory, "if the original directory still exists, restart the node with it instead"},
	protocol.CodeStaleDataDir:  {RejectStaleDataDir, "a backup cannot be used"},
	protocol.CodeDuplicateNode: {RejectDuplicateNode, "a copy of a data directory cannot be used"},
	protocol.CodeAddress:       {RejectAddress, "correct Peers, or wait until the name resolves to the right host"},
	protocol.CodeFailed:        {RejectPeerFailed, "check the peer's log"},
	protocol.CodeStorage:       {RejectStorage, "check the rejecting node's log; its disk may be full or faulty"},
	transport.CodeCluster:      {RejectCluster, "check Peers, and use the same Cluster and bootstrap settings on all nodes"},
	transport.CodeCertificate:  {RejectCertificate, "check that both certificates are signed by a trusted CA and have not expired"},
	transport.CodeIdentity:     {RejectIdentity, "use a certificate that names the process's cluster, role and ID, and the same identity mapping on both sides; see transport.TLS"},
	transport.CodeProtocol:     {RejectProtocol, "upgrade the older process"},
	transport.CodeHandshake:    {RejectHandshake, "check the address, and that TLS is enabled on all members and clients or on none"},
}

func (c *Coordinator) peerRejectedError(r *transport.RejectedError) error {
	e := &PeerRejectedError{
		Peer: NodeID(r.Peer.Node), Address: r.Peer.Address, ByPeer: r.ByPeer,
		Reason: RejectOther, Detail: r.Reason, Advice: "check the logs of both processes",
	}
	if known, ok := rejections[r.Code]; ok {
		e.Reason, e.Advice = known.reason, known.advice
	}
	if c.process.IsClient() && e.Reason == RejectCluster {
		e.Advice = "correct ClientConfig.Cluster or Seeds"
	}
	return e
}

// unavailable wraps cause in ErrUnavailable and appends any known problems with
// peers, which usually explain it.
func (c *Coordinator) unavailable(cause error) error {
	err := fmt.Errorf("%w: %w", ErrUnavailable, cause)
	health := c.health()
	if health.MemberErr != nil {
		err = fmt.Errorf("%w; this node: %v", err, health.MemberErr)
	}
	if c.recovering() {
		err = fmt.Errorf("%w; after a recovery, the cluster waits for old leases to expire", err)
	}
	for i, p := range health.Peers {
		switch {
		case p.Node == 0 && i > 0 && sameRejection(health.Peers[i-1].Err, p.Err):
			err = fmt.Errorf("%w; seed %s: same error", err, p.Address)
		case errors.Is(p.Err, ErrClusterChanged) && errors.Is(err, ErrClusterChanged): // one example is enough
		case errors.Is(p.Err, ErrPeerRejected), errors.Is(p.Err, ErrClusterChanged):
			err = fmt.Errorf("%w; %w", err, p.Err)
		case p.Node == 0:
			err = fmt.Errorf("%w; seed %s: %v", err, p.Address, p.Err)
		case p.Err != nil:
			err = fmt.Errorf("%w; node %d unreachable: %w", err, p.Node, p.Err)
		}
	}
	if c.host == nil && !c.view().router.Connected() && !errors.Is(err, ErrPeerRejected) {
		err = fmt.Errorf("%w; check that the members are running and that ClientConfig.Seeds matches their Config.Peers", err)
	}
	return err
}

// sameRejection reports whether a and b are handshake rejections with the same cause.
func sameRejection(a, b error) bool {
	var x, y *PeerRejectedError
	return errors.As(a, &x) && errors.As(b, &y) && x.ByPeer == y.ByPeer && x.Detail == y.Detail
}

// rejectionError converts the state machine's rejection of an acquire.
func rejectionError(e session.Rejected) error {
	switch e.Reason {
	case statemachine.RejectedLocked:
		return &LockedError{holdersOf(e.Holders)}
	case statemachine.RejectedQueueFull:
		return ErrQueueFull
	case statemachine.RejectedQuota:
		return fmt.Errorf("%w: client has reached its share of the members' ClientLimits.MaxBytes, or uses %d distinct TTLs",
			ErrQueueFull, statemachine.MaxClientTTLs)
	case statemachine.RejectedNoSession:
		return fmt.Errorf("%w: group has reached the members' ClientLimits.MaxSessions", ErrQueueFull)
	case statemachine.RejectedMismatch:
		if m := e.Mismatch; m != nil {
			return fmt.Errorf("%w: key %q is in use as %v, but was requested as %v: use the same mode and capacity, or another key",
				ErrModeMismatch, truncate(m.Key), accessOf(m.InUse), accessOf(m.Requested))
		}
	case statemachine.RejectedExhausted:
		return fmt.Errorf("%w: raise Config.Epoch with Config.Recover", ErrTokensExhausted)
	}
	// The request passed local validation, so the group applies different rules.
	return fmt.Errorf("%w: rejected by the group (code %d): check that all processes run the same version", ErrInvalid, e.Reason)
}

// problems collects validation errors so that they can be reported together.
type problems []error

func (p *problems) addf(format string, args ...any) { *p = append(*p, fmt.Errorf(format, args...)) }

func (p *problems) checkLen(name, value string, limit int) {
	switch {
	case value == "":
		p.addf("%s is empty", name)
	case len(value) > limit:
		p.addf("%s %.16q… has %d bytes: must be at most %d", name, value, len(value), limit)
	}
}

// err returns an ErrInvalid that lists the problems, or nil if there are none.
func (p problems) err(op string, keys ...string) error {
	if len(p) == 0 {
		return nil
	}
	return &Error{op, formatKeys(keys), OutcomeNotApplied, fmt.Errorf("%w: %w", ErrInvalid, errors.Join(p...))}
}

func formatHolders(holders []Holder) string {
	if len(holders) == 0 {
		return "reserved by an earlier waiter"
	}
	parts := make([]string, len(holders))
	for i, h := range holders {
		parts[i] = h.String()
	}
	return strings.Join(parts, "; ")
}

func formatKeys(keys []string) string {
	switch len(keys) {
	case 0:
		return ""
	case 1:
		return truncate(keys[0])
	}
	return fmt.Sprintf("%s (+%d more)", truncate(keys[0]), len(keys)-1)
}

func truncate(s string) string {
	const limit = 64
	if len(s) > limit {
		return s[:limit] + "…"
	}
	return s
}

// enumName returns names[v], or the name of the zero value if v is out of range.
func enumName[T ~uint8](v T, names ...string) string {
	if int(v) < len(names) {
		return names[v]
	}
	return names[0]
}
