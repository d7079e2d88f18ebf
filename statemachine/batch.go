package statemachine

import (
	"errors"
	"math"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Batch is the payload of one Raft log entry: a list of commands, applied in
// order.
type Batch struct {
	// Session is the sender's session. Zero marks a control batch, which is
	// unnumbered and renews no session. Only members build control batches.
	Session SessionID
	// Owner must be the session's owner, and Number must exceed that of its last
	// applied batch. Both are zero in a control batch.
	Owner  Owner
	Number BatchNumber
	// Nonces[i] is the nonce of the sender's batch Number-i. The list reaches back to the last
	// batch that the sender has seen applied. The batch is ignored if the session's last batch has
	// another nonce than the list says.
	//
	// Suppose that clones A and B both request a key in batch 5, under the same seq, and A's batch
	// is applied. Before B learns of that, it cancels its request in batch 6. If that were applied,
	// it would end A's lease. So once the group has applied a batch that only one clone has built,
	// it ignores all batches of the others.
	Nonces []Nonce
	// WallTime is the sender's clock in Unix nanoseconds, for display only.
	WallTime int64
	// Commands may be empty. An empty batch only renews the session.
	Commands []Command
	// RaiseCounter raises the group's counter to this value before the commands are applied,
	// even if the batch is then ignored. It has no effect if the counter is already as high, or if
	// it exceeds MaxRaiseCounter. Only members set it; see [WithRaiseCounter].
	RaiseCounter uint64
}

// nonceOf returns the nonce that b lists for the batch with the given number, if any.
func (b *Batch) nonceOf(number BatchNumber) (Nonce, bool) {
	if i := b.Number - number; i < BatchNumber(len(b.Nonces)) {
		return b.Nonces[i], true
	}
	return 0, false
}

// withoutDrop returns the commands before a final Drop, and the number of commands that it has
// replaced.
func (b *Batch) withoutDrop() (commands []Command, dropped int) {
	if last := len(b.Commands) - 1; last >= 0 {
		if drop, ok := b.Commands[last].(Drop); ok {
			return b.Commands[:last], int(drop.Commands)
		}
	}
	return b.Commands, 0
}

// MaxRaiseCounter is the highest Batch.RaiseCounter that takes effect. It is half of the range, so
// that no value can leave a group without tokens.
const MaxRaiseCounter = uint64(token.Max+1) / 2

// Command is an operation in a [Batch]. Sessions send [Acquire], [Cancel], [Release], [ConfirmUse]
// and [CloseSession], and a member may replace some with [Deny] or [Drop]. Control batches contain
// [OpenSession], [Expire], [ExpireMaxHold], [AdvanceTimer], [Resume], [Revoke], [Detach],
// [ExtendDetached], [ReleaseDetached], [Upgrade] and [SetCatalog], which are harmless if repeated
// or delayed. Any other command decodes as [Unknown].
type Command interface{ command() }

// Mode is the lock mode of a claim.
type Mode uint8

// The lock modes.
const (
	Exclusive Mode = 1 // one holder
	Shared    Mode = 2 // any number of holders
	Semaphore Mode = 3 // holders whose permits fit within the capacity
)

// sharesQueueWith reports whether one key can have requests of both modes. A key is either a lock
// or a semaphore for as long as it is in use.
func (m Mode) sharesQueueWith(other Mode) bool { return (m == Semaphore) == (other == Semaphore) }

// Access describes how a request uses a key. Permits and Capacity are zero unless
// Mode is Semaphore.
type Access struct {
	Mode     Mode   `cbor:"1,keyasint,omitzero"`
	Permits  uint32 `cbor:"2,keyasint,omitzero"`
	Capacity uint32 `cbor:"3,keyasint,omitzero"`
}

// weight expresses every mode as a semaphore. The holders of a key may use up to limit
// in total: a writer uses all of it, and a reader a negligible part.
func (a Access) weight() (weight, limit uint64) {
	switch a.Mode {
	case Semaphore:
		return uint64(a.Permits), uint64(a.Capacity)
	case Shared:
		return 1, math.MaxUint32
	}
	return math.MaxUint32, math.MaxUint32
}

// Claim is one key of a request.
type Claim struct {
	Key  string `cbor:"1,keyasint,omitzero"`
	Mode Mode   `cbor:"2,keyasint,omitzero"`
}

// Acquire requests a lease on all of its keys atomically. It results in a
// [Granted], [Queued] or [CommandRejected] event.
type Acquire struct {
	Seq    Seq           // nonzero and unique within the session
	Claims []Claim       // at least one; sorted by key, without duplicates
	Wait   bool          // queue the request if a key is unavailable
	TTL    time.Duration // must be positive
	// MaxHold limits the lifetime of the lease, measured from the grant. Zero means
	// no limit.
	MaxHold   time.Duration
	RequestID string // optional, chosen by the caller
	Metadata  string // optional, chosen by the caller
	Trace     string // optional; the caller's trace context, which waiters see in Holder.Trace
	// MaxWaiters rejects the request with RejectedQueueFull if any of its keys
	// already has that many waiters. Zero means no limit. It is part of the command
	// because replicas would diverge if each applied a limit from its own configuration.
	//
	// A tentative request does not queue. It has a limit only if its sender will repeat it with
	// Wait after a rejection; see [Machine.OnAcquire].
	MaxWaiters uint64
	Options
}

// Options holds the uncommon fields of a request.
type Options struct {
	// Permits and Capacity are set if and only if all claims have the mode Semaphore.
	// A request is granted only if its permits and the holders' fit within its own Capacity.
	Permits, Capacity uint32
	// MinHold keeps the claims in place until this long after the grant, unless the
	// lease ends by Cancel.
	MinHold time.Duration
	// LockDelay keeps the claims in place for this long after the lease expires, is
	// revoked or abandoned, or its session closes.
	LockDelay time.Duration
	// Holding lists leases that the caller will not release while this request waits.
	// Nested is set if the caller detects deadlocks. The machine only stores these
	// fields. The claim to a lease of another owner has no effect; see [Machine.WaitQueues].
	Holding []LeaseRef
	Nested  bool
	// Tentative means that the sender may withdraw the lease without using it. [ConfirmUse] clears
	// it. The machine only reports it, in [Holder].
	Tentative bool
}

// HasDelay reports whether the claims can outlast the lease.
func (o Options) HasDelay() bool { return o.MinHold != 0 || o.LockDelay != 0 }

func (o Options) isZero() bool {
	return o.Permits == 0 && o.Capacity == 0 && !o.HasDelay() && len(o.Holding) == 0 && !o.Nested && !o.Tentative
}

// Cancel dequeues the sender's request, or releases it if it has been granted. It
// skips any minimum hold or lock-delay, and removes the delay of a lease that has already
// ended. A lease with those options may therefore be canceled only if the application
// never received it. Cancel is a no-op if there is neither a request nor a delay.
// It removes the mark of [Detach] from a lease, but never ends a detached lock.
type Cancel struct{ Seq Seq }

// Release ends the sender's lease. It is a no-op if the request is still queued
// or does not exist.
type Release struct {
	Seq Seq
	// Abandoned means that the holder may not have finished, so the lock-delay applies.
	// A lease that [Detach] has marked becomes a detached lock.
	Abandoned bool
}

// ConfirmUse tells the group that a lease with Options.Tentative is in use, and will not be
// withdrawn. Another process waits for that before it reports the key as locked. The command is a
// no-op for any other lease.
type ConfirmUse struct{ Seq Seq }

// CloseSession ends the session's requests and deletes the session. If there are
// more than one [Expire] could end, the session remains until the leader
// has expired the rest. It accepts no further commands.
type CloseSession struct{}

// Drop takes the place of the last commands of a session's batch, if the member that proposes it
// has no room for them. The rest of the batch takes effect, and [Applied] reports them as dropped.
// As with [Deny], the member cannot tell the session itself, because another may have proposed a
// complete copy. Drop is invalid unless it is the last command.
type Drop struct{ Commands uint16 }

// OpenSession creates a session and results in a [SessionOpened] or
// [SessionRejected] event. It is a no-op if Owner already has a session. It must
// be the only command in its batch, and it never ends a request.
type OpenSession struct {
	Owner   Owner
	Process Process
	// MaxSessions must be positive. It is the limit from which the quotas of [ResourceSessions]
	// are derived. It also limits the number of all sessions of the process's role: client, admin
	// or member. At that limit, the new session replaces one that has no requests.
	MaxSessions uint64
	// MaxBytes is the limit from which the quotas of [ResourceBytes] are derived. Zero means no
	// limit.
	MaxBytes uint64
}

// Expire ends a session's leases and waiters whose TTL is at most TTL. It is a
// no-op if the session has been renewed since LastBatch.
//
// It ends at most [MaxExpiriesPerEntry] requests, oldest first, and stops once they have
// [MaxEntryKeys] keys. Only then does it grant the freed keys.
type Expire struct {
	Session   SessionID
	LastBatch BatchNumber
	TTL       time.Duration
}

// ExpireMaxHold ends a lease that has reached its max hold. It is a no-op for a
// lease without one.
type ExpireMaxHold struct{ Lease LeaseID }

// AdvanceTimer reports the progress of a [Timer]. If Remaining is zero, the timer has
// elapsed. Otherwise the command records that a minimum hold or detached lock has at most that long
// left, which limits the time that a restart adds. It is a no-op unless the timer is
// running.
type AdvanceTimer struct {
	Timer
	Remaining time.Duration
	// Extensions must be that of the timer's last [TimerStarted]. Suppose that the leader finds a
	// detached lock elapsed, but an extension is applied before its command. The holder then relies
	// on the extension, so the command must have no effect.
	Extensions uint64
}

// Resume continues the grants and [Contended] events of a key that an earlier entry deferred
// because of [MaxEntryKeys]. It results in a [Resumed] event, even if nothing was left to do. The
// leader proposes it for each of [Machine.DeferredKeys].
type Resume struct{ Key string }

// Revoke marks the lease or waiter that has the given key and token, and results in a
// [Revoked] event. It is a no-op if the request does not exist or is already marked. It
// takes time linear in the length of the queue.
//
// The request remains until its session ends it or one TTL has passed. A holder that is cut
// off does not see the mark, and relies on its lease for up to that long. The same applies
// to a waiter, which may already hold the key by local handoff.
type Revoke struct {
	Key        string      `cbor:"1,keyasint,omitzero"`
	Token      token.Token `cbor:"2,keyasint,omitzero"`
	Revocation `cbor:"3,keyasint,omitzero"`
	// EndDelay also removes the request's minimum hold, lock-delay and [Detachment], even if the
	// request is already revoked. If the token is that of a delay, the delay ends. A request does
	// not end any sooner than without EndDelay, so its holder can rely on it for just as long.
	EndDelay bool `cbor:"4,keyasint,omitzero"`
}

// Revocation describes the origin of a Revoke. Each field has at most MaxReasonBytes.
type Revocation struct {
	By     string `cbor:"1,keyasint,omitzero"`
	Reason string `cbor:"2,keyasint,omitzero"`
}

// Upgrade raises the group's machine version, and is a no-op if Version is not
// newer. If it takes effect, the remaining commands in its batch are rejected.
//
// A replica that does not support Version stops, so the proposer must first
// verify that all members support it.
type Upgrade struct{ Version Version }

// SetCatalog stores a description of the cluster, which is opaque to the machine. It is a
// no-op unless Version exceeds the stored version. A proposer must add one to the committed
// version that it has read. Two proposers that read the same version then propose the same
// number, and only the first takes effect, as in a compare-and-swap.
type SetCatalog struct {
	Version uint64
	Data    string // at most MaxCatalogBytes
}

// Unknown is a command that this binary cannot decode. Applying it yields
// RejectedVersion.
type Unknown struct {
	Code    uint64
	Version Version
}

// MaxExpiriesPerEntry is the most requests that one Expire or CloseSession ends.
// It bounds the time needed to apply an entry.
const MaxExpiriesPerEntry = 1000

// MaxEntryKeys bounds the time needed to apply an entry, which depends on the number of keys in the
// requests that it handles. A few bytes can name many of them: 4,096 releases can free half a
// million keys, and one release can unblock every reader of a key. The limit applies separately to:
//
//   - the requests that a session's batch submits or ends. Once they have this many keys, its
//     remaining commands are dropped; see [Applied].
//   - the requests that one [Expire] or [CloseSession] ends.
//   - the waiters that an entry grants, and the leases that it marks as contended. The rest is
//     deferred until a [Resume], whose entry handles only an eighth as many.
//
// A request is never split, so the last one can exceed the limit. The proposer of a control batch
// must itself limit the requests that its commands name; see [Machine.TimerKeys].
const MaxEntryKeys = 2048

// MaxKeyRequests is the most leases, delays and waiters that one key can have together. It bounds
// the commands and queries that search a queue.
const MaxKeyRequests = 1 << 17

// MaxSessionRequests is the most leases and waiters of one session. A replica copies all of them
// whenever the session's process attaches to it, and applies no entry meanwhile. Without a limit, a
// process that reconnects could delay the renewals of all others.
const MaxSessionRequests = 1 << 16

// MaxClientTTLs is the most distinct TTLs among the requests of a client session. Adding or
// removing a TTL takes time linear in their number. Without a limit, one client could slow
// the apply loop until other processes fail to renew their leases.
const MaxClientTTLs = 4096

func (Acquire) command()       {}
func (Cancel) command()        {}
func (Release) command()       {}
func (CloseSession) command()  {}
func (Expire) command()        {}
func (ExpireMaxHold) command() {}
func (OpenSession) command()   {}
func (Upgrade) command()       {}
func (SetCatalog) command()    {}
func (AdvanceTimer) command()  {}
func (Resume) command()        {}
func (Revoke) command()        {}
func (ConfirmUse) command()    {}
func (Drop) command()          {}
func (Unknown) command()       {}

// Limits on a batch. They affect outcomes, so changing one requires a new machine
// version.
const (
	// MaxKeyBytes is the maximum length of a key.
	MaxKeyBytes = 512
	// MaxMetadataBytes is the maximum length of a request's metadata.
	MaxMetadataBytes = 1024
	// MaxTraceBytes is the maximum length of a request's trace context.
	MaxTraceBytes = 128
	// MaxRequestIDBytes is the maximum length of a request ID.
	MaxRequestIDBytes = 128
	// MaxNameBytes is the maximum length of a client or instance name.
	MaxNameBytes = 128
	// MaxClaims is the maximum number of keys in a request.
	MaxClaims = 128
	// MaxHolding is the maximum length of Options.Holding.
	MaxHolding = 128
	// MaxReasonBytes is the maximum length of each field of a Revocation.
	MaxReasonBytes = 512
	// MaxRevoked is the maximum length of Session.Revoked.
	MaxRevoked = 64
	// MaxMinHold is the longest minimum hold, and the longest duration of a detached lock.
	MaxMinHold = 24 * time.Hour
	// MaxLockDelay is the longest lock-delay, as in Chubby and Consul.
	MaxLockDelay = time.Minute
	// MaxCommands is the maximum number of commands in a batch.
	MaxCommands = 4096
	// MaxNonces is the maximum length of Batch.Nonces.
	MaxNonces = 128
	// MaxCatalogBytes is the maximum length of SetCatalog.Data.
	MaxCatalogBytes = 2 << 20
	// MaxBatchBytes is the maximum size of an encoded batch.
	MaxBatchBytes = 4 << 20
)

var (
	// ErrMalformed indicates an invalid batch or snapshot.
	ErrMalformed = errors.New("statemachine: malformed")
	// ErrUnsupportedVersion indicates data or a group that requires a newer binary.
	ErrUnsupportedVersion = errors.New("statemachine: unsupported version")
)

// wellFormed reports whether c passes the checks that do not depend on state.
func (c Acquire) wellFormed() bool {
	return c.Seq != 0 &&
		c.TTL > 0 && c.MaxHold >= 0 &&
		len(c.RequestID) <= MaxRequestIDBytes &&
		len(c.Metadata) <= MaxMetadataBytes &&
		len(c.Trace) <= MaxTraceBytes &&
		c.Permits <= c.Capacity && (c.Permits > 0) == (c.Capacity > 0) &&
		c.MinHold >= 0 && c.MinHold <= MaxMinHold &&
		c.LockDelay >= 0 && c.LockDelay <= MaxLockDelay &&
		len(c.Holding) <= MaxHolding &&
		wellFormedClaims(c.Claims, c.Capacity > 0)
}

func wellFormedClaims(claims []Claim, semaphore bool) bool {
	if len(claims) == 0 || len(claims) > MaxClaims {
		return false
	}
	for i, c := range claims {
		if len(c.Key) == 0 || len(c.Key) > MaxKeyBytes || c.Mode < Exclusive || c.Mode > Semaphore || (c.Mode == Semaphore) != semaphore {
			return false
		}
		if i > 0 && claims[i-1].Key >= c.Key {
			return false
		}
	}
	return true
}

func (p Process) wellFormed() bool {
	if p.Admin && !p.IsClient() {
		return false
	}
	return p.IsClient() == (p.Client != "") && len(p.Client) <= MaxNameBytes && len(p.Instance) <= MaxNameBytes
}
