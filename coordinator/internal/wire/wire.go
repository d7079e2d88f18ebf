package wire

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/charset"
	"github.com/palisade-go/palisade/statemachine"
)

// Limits that both sides rely on.
const (
	// MaxRequestBytes allows for a full batch, which may end with a large command.
	MaxRequestBytes = protocol.MaxBatchBytes + 128<<10

	// Concurrent requests per connection. Proposals are counted per group, and allow
	// for retries that overlap.
	MaxQueries   = 192
	MaxAdmins    = 64
	MaxProposals = 2 * protocol.MaxInflightBatches
)

// ItemBytes estimates the memory for one response, event or holder.
const ItemBytes = 192

// Secret proves the ownership of a session. Each process chooses one at random and
// reveals it only to members. A certificate would not be enough, because many
// processes can share it.
type Secret [32]byte

// NewSecret returns a random Secret.
func NewSecret() Secret {
	var s Secret
	rand.Read(s[:])
	return s
}

// Owner returns the owner ID that the secret proves.
func (s Secret) Owner() statemachine.Owner {
	sum := sha256.Sum256(s[:])
	return statemachine.Owner(sum[:])
}

// Hello is the first message from the process.
type Hello struct {
	Secret   Secret `cbor:"1,keyasint,omitzero"`
	Instance string `cbor:"2,keyasint,omitzero"` // distinguishes processes with the same name; need not be unique
}

// Welcome answers a Hello.
type Welcome struct {
	Error   string           `cbor:"1,keyasint,omitzero"` // set if the server refuses the connection
	Cluster protocol.Cluster `cbor:"2,keyasint,omitzero"`
	// Denied is set in addition to Error if the member's policy file denies the tenant.
	Denied bool `cbor:"3,keyasint,omitzero"`
	// OverQuota is set in addition to Error if the reason is the limit on connections.
	OverQuota bool `cbor:"4,keyasint,omitzero"`
	// Outage is set if Error is a protocol.OutageError.
	Outage catalog.Diagnosis `cbor:"7,keyasint,omitzero"`
	// PeerDelay is as in Response.
	PeerDelay time.Duration `cbor:"8,keyasint,omitzero"`
}

// Op is the type of a request. The values are part of the protocol.
type Op uint8

// The request types.
const (
	OpAttach  Op = 1 // subscribes to the session's state and events, and to leader changes
	OpDetach  Op = 2 // ends that subscription
	OpPropose Op = 3 // not answered; without a batch, opens a session
	OpQuery   Op = 4
	OpCancel  Op = 5 // ends a query or admin request
	OpAdmin   Op = 6
	OpPing    Op = 7 // answered at once, with only its ID
	OpCredit  Op = 8 // answered with Response.Credit when the group has room for acquires

	lastOp = OpCredit
)

// Request is a message from the process after the handshake.
type Request struct {
	Op    Op                     `cbor:"1,keyasint,omitzero"`
	Group statemachine.GroupID   `cbor:"2,keyasint,omitzero"`
	ID    uint64                 `cbor:"3,keyasint,omitzero"` // identifies a query, admin request or ping
	Query protocol.Query         `cbor:"4,keyasint,omitzero"`
	Batch []byte                 `cbor:"5,keyasint,omitzero"`
	Admin *protocol.AdminRequest `cbor:"6,keyasint,omitzero"`
	// Delay is how long the member may hold back Batch, which a later batch may overtake meanwhile.
	Delay time.Duration `cbor:"7,keyasint,omitzero"`
}

// Size estimates the memory for r in bytes.
func (r *Request) Size() int {
	const ownedLeaseBytes = 32
	key, _ := r.Query.SingleKey()
	size := ItemBytes + len(r.Batch) + len(key)
	if request := r.Query.Request; request != nil {
		size += len(request.RequestID)
	}
	if queues := r.Query.WaitQueues; queues != nil {
		size += ownedLeaseBytes * len(queues.Requests)
	}
	if list := r.Query.List; list != nil {
		size += len(list.Prefix) + len(list.After)
	}
	if admin := r.Admin; admin != nil {
		size += ItemBytes + len(admin.Change.Op) + len(admin.Change.By)
		if usage := admin.ReadUsage; usage != nil {
			size += len(usage.After.Client) + len(usage.After.Instance)
		}
		if raise := admin.Raise; raise != nil {
			size += len(raise.By)
		}
		if detached := admin.Detached; detached != nil {
			size += len(detached.Key)
		}
		if revoke := admin.Revoke; revoke != nil {
			size += len(revoke.Key) + len(revoke.By) + len(revoke.Reason)
		}
	}
	return size
}

// ValidRead reports whether a query or admin request is well formed.
func (r Request) ValidRead() bool {
	if r.Admin != nil && r.Admin.Revoke != nil {
		if v := r.Admin.Revoke; len(v.Key) > statemachine.MaxKeyBytes || len(v.Reason) > statemachine.MaxReasonBytes || !charset.Printable(v.Reason) {
			return false
		}
	}
	if r.Admin != nil && r.Admin.Detached != nil && !r.Admin.Detached.Valid() {
		return false
	}
	return r.Query.Valid() && len(r.Batch) == 0 && (r.Admin != nil) == (r.Op == OpAdmin)
}

// Response is a message from the member after the handshake. It need not answer a Request.
type Response struct {
	Seq     uint64 `cbor:"1,keyasint,omitzero"` // numbers the responses of a connection, starting at 1
	LowDisk bool   `cbor:"2,keyasint,omitzero"` // the member is low on disk space; set in every response
	More    bool   `cbor:"3,keyasint,omitzero"` // State continues in a later response
	// PeerDelay is the scheduling delay of the other members, as in clock.SchedulingMonitor. It is
	// set in every response, and extends the timeouts of a client. It leaves out the member's own
	// delay, because a client should leave a member that is the only one to be starved.
	PeerDelay time.Duration `cbor:"17,keyasint,omitzero"`

	Cluster *protocol.Cluster `cbor:"4,keyasint,omitzero"` // a change in the cluster

	// A change in a group.
	Group  statemachine.GroupID       `cbor:"5,keyasint,omitzero"`
	Index  statemachine.Index         `cbor:"6,keyasint,omitzero"` // of Events
	Events []Event                    `cbor:"7,keyasint,omitzero"`
	State  *statemachine.SessionState `cbor:"8,keyasint,omitzero"`
	Leader *protocol.LeaderInfo       `cbor:"9,keyasint,omitzero"`
	Credit *protocol.Credit           `cbor:"16,keyasint,omitzero"`

	// The result of a query or admin request.
	ID     uint64                `cbor:"10,keyasint,omitzero"`
	Error  string                `cbor:"11,keyasint,omitzero"`
	Result *protocol.Result      `cbor:"12,keyasint,omitzero"`
	Admin  *protocol.AdminResult `cbor:"13,keyasint,omitzero"`
	// OverQuota is set with Error if a quota refuses the request, so that a retry is pointless.
	OverQuota bool `cbor:"14,keyasint,omitzero"`
}

// Event encodes a statemachine.Event. Exactly one field is set.
type Event struct {
	SessionOpened   *statemachine.SessionOpened   `cbor:"1,keyasint,omitzero"`
	SessionRejected *statemachine.SessionRejected `cbor:"2,keyasint,omitzero"`
	SessionDeleted  *statemachine.SessionDeleted  `cbor:"3,keyasint,omitzero"`
	Applied         *statemachine.Applied         `cbor:"4,keyasint,omitzero"`
	Granted         *statemachine.Granted         `cbor:"5,keyasint,omitzero"`
	Queued          *statemachine.Queued          `cbor:"6,keyasint,omitzero"`
	CommandRejected *statemachine.CommandRejected `cbor:"7,keyasint,omitzero"`
	Contended       *statemachine.Contended       `cbor:"8,keyasint,omitzero"`
	Revoked         *statemachine.Revoked         `cbor:"9,keyasint,omitzero"`
	Ended           *statemachine.Ended           `cbor:"10,keyasint,omitzero"`
}

// WrapEvents converts the events of one entry and estimates their size in bytes.
func WrapEvents(events []statemachine.Event) (wrapped []Event, size int) {
	measure := func(holders []statemachine.Holder) {
		for _, h := range holders {
			size += ItemBytes + len(h.Key) + len(h.RequestID) + len(h.Metadata) + len(h.Trace)
		}
	}
	wrapped = make([]Event, len(events))
	for i, e := range events {
		switch e := e.(type) {
		case statemachine.SessionOpened:
			wrapped[i].SessionOpened = &e
		case statemachine.SessionRejected:
			wrapped[i].SessionRejected = &e
		case statemachine.SessionDeleted:
			wrapped[i].SessionDeleted = &e
		case statemachine.Applied:
			wrapped[i].Applied = &e
		case statemachine.Granted:
			wrapped[i].Granted = &e
		case statemachine.Queued:
			measure(e.Holders)
			wrapped[i].Queued = &e
		case statemachine.CommandRejected:
			measure(e.Holders)
			if e.Mismatch != nil {
				size += len(e.Mismatch.Key)
			}
			if e.Quota != nil {
				size += ItemBytes + len(e.Quota.Tenant.Client) + len(e.Quota.Largest.Client)
			}
			wrapped[i].CommandRejected = &e
		case statemachine.Contended:
			wrapped[i].Contended = &e
		case statemachine.Revoked:
			size += len(e.By) + len(e.Reason)
			wrapped[i].Revoked = &e
		case statemachine.Ended:
			wrapped[i].Ended = &e
		}
	}
	return wrapped, size + len(events)*ItemBytes
}

// UnwrapEvents reverses WrapEvents. Skipping an unknown event could be unsafe, so
// that is an error.
func UnwrapEvents(wrapped []Event) ([]statemachine.Event, error) {
	events := make([]statemachine.Event, len(wrapped))
	for i, e := range wrapped {
		switch {
		case e.SessionOpened != nil:
			events[i] = *e.SessionOpened
		case e.SessionRejected != nil:
			events[i] = *e.SessionRejected
		case e.SessionDeleted != nil:
			events[i] = *e.SessionDeleted
		case e.Applied != nil:
			events[i] = *e.Applied
		case e.Granted != nil:
			events[i] = *e.Granted
		case e.Queued != nil:
			events[i] = *e.Queued
		case e.CommandRejected != nil:
			events[i] = *e.CommandRejected
		case e.Contended != nil:
			events[i] = *e.Contended
		case e.Revoked != nil:
			events[i] = *e.Revoked
		case e.Ended != nil:
			events[i] = *e.Ended
		default:
			return nil, fmt.Errorf("%w: unknown event", ErrProtocol)
		}
	}
	return events, nil
}
