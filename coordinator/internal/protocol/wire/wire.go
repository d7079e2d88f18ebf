// Package wire defines the messages with which a process uses the replicas of a member.
// Package remote is the process's end of a connection, and package relay is the member's.
//
// Messages are CBOR maps keyed by Go field name, and unknown fields are ignored.
// Renaming a field of any type that they contain changes the protocol.
//
// The process sends a Hello in the transport's handshake, and the member replies with a Welcome.
// From then on, each frame from the process holds one Request, and each frame from the member holds
// one or more Responses.
//
// A failed proposal is not reported. The process resends when it learns of a new
// leader, or after a timeout. Faster retries by thousands of clients would slow down
// the election that they are waiting for.
//
// Responses are numbered and never dropped, because a session must see all its
// events (see package fanout). A member that cannot buffer a response closes the
// connection, and the process attaches again.
package wire

import (
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Limits that both sides rely on.
const (
	// MaxRequestBytes allows for a full batch, which may end with a large command.
	MaxRequestBytes = protocol.MaxBatchBytes + 128<<10
	// MaxWaiters caps Query.MaxWaiters, which keeps the description of one key within a frame.
	MaxWaiters = 30_000

	// Concurrent requests per connection. Proposals are counted per group, and allow
	// for retries that overlap.
	MaxQueries   = 192
	MaxAdmins    = 64
	MaxProposals = 4 * protocol.MaxInflightBatches
)

// ItemBytes estimates the memory for one response, event or holder.
const ItemBytes = 192

// Secret proves the ownership of a session. Each process chooses one at random and
// reveals it only to members. A certificate would not be enough, because many
// processes can share it.
type Secret [32]byte

// Owner returns the owner ID that the secret proves.
func (s Secret) Owner() statemachine.Owner {
	sum := sha256.Sum256(s[:])
	return statemachine.Owner(sum[:])
}

// Hello is the first message from the process.
type Hello struct {
	Secret   Secret
	Instance string // distinguishes processes with the same name; for display only
}

// Welcome answers a Hello.
type Welcome struct {
	Error   string // set if the server refuses the connection
	Cluster protocol.Cluster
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
)

// Request is a message from the process after the handshake.
type Request struct {
	Op    Op
	Group statemachine.GroupID
	ID    uint64                 `cbor:",omitzero"` // identifies a query or admin request
	Query protocol.Query         `cbor:",omitzero"`
	Batch []byte                 `cbor:",omitzero"`
	Admin *protocol.AdminRequest `cbor:",omitzero"`
}

// ValidRead reports whether a query or admin request is well formed.
func (r Request) ValidRead() bool {
	if r.Admin != nil && r.Admin.Revoke != nil {
		if v := r.Admin.Revoke; len(v.Key) > statemachine.MaxKeyBytes || len(v.Reason) > statemachine.MaxReasonBytes || !protocol.Printable(v.Reason) {
			return false
		}
	}
	return r.Query.Valid() && len(r.Batch) == 0 && (r.Admin != nil) == (r.Op == OpAdmin)
}

// Response is a message from the member after the handshake. It need not answer a Request.
type Response struct {
	Seq     uint64 // numbers the responses of a connection, starting at 1
	LowDisk bool   `cbor:",omitzero"` // the member is low on disk space; set in every response
	More    bool   `cbor:",omitzero"` // State continues in a later response

	Cluster *protocol.Cluster `cbor:",omitzero"` // a change in the cluster

	// A change in a group.
	Group  statemachine.GroupID       `cbor:",omitzero"`
	Index  statemachine.Index         `cbor:",omitzero"` // of Events
	Events []Event                    `cbor:",omitzero"`
	State  *statemachine.SessionState `cbor:",omitzero"`
	Leader *protocol.LeaderInfo       `cbor:",omitzero"`

	// The result of a query or admin request.
	ID     uint64                `cbor:",omitzero"`
	Error  string                `cbor:",omitzero"`
	Result *protocol.Result      `cbor:",omitzero"`
	Admin  *protocol.AdminResult `cbor:",omitzero"`
}

// Event encodes a statemachine.Event. Exactly one field is set.
type Event struct {
	SessionOpened   *statemachine.SessionOpened   `cbor:",omitempty"`
	SessionRejected *statemachine.SessionRejected `cbor:",omitempty"`
	SessionDeleted  *statemachine.SessionDeleted  `cbor:",omitempty"`
	Applied         *statemachine.Applied         `cbor:",omitempty"`
	Granted         *statemachine.Granted         `cbor:",omitempty"`
	Queued          *statemachine.Queued          `cbor:",omitempty"`
	CommandRejected *statemachine.CommandRejected `cbor:",omitempty"`
	Contended       *statemachine.Contended       `cbor:",omitempty"`
	Revoked         *statemachine.Revoked         `cbor:",omitempty"`
	Recalled        *statemachine.Recalled        `cbor:",omitempty"`
	Ended           *statemachine.Ended           `cbor:",omitempty"`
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
			wrapped[i].CommandRejected = &e
		case statemachine.Contended:
			wrapped[i].Contended = &e
		case statemachine.Revoked:
			size += len(e.By) + len(e.Reason)
			wrapped[i].Revoked = &e
		case statemachine.Recalled:
			wrapped[i].Recalled = &e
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
		case e.Recalled != nil:
			events[i] = *e.Recalled
		case e.Ended != nil:
			events[i] = *e.Ended
		default:
			return nil, fmt.Errorf("%w: unknown event", ErrProtocol)
		}
	}
	return events, nil
}

// ErrProtocol means that the peer has sent an invalid message.
var ErrProtocol = errors.New("protocol violation")

// Decoder checks that a message is well formed before it allocates memory. It
// accepts invalid UTF-8, because keys and metadata are arbitrary bytes. The options
// are constant and valid.
var Decoder, _ = cbor.DecOptions{
	UTF8:              cbor.UTF8DecodeInvalid,
	IndefLength:       cbor.IndefLengthForbidden,
	TagsMd:            cbor.TagsForbidden,
	FieldNameMatching: cbor.FieldNameMatchingCaseSensitive,
}.DecMode()

// Send writes a frame that holds one message.
func Send(s *transport.Stream, message any) error {
	frame, err := cbor.Marshal(message)
	if err != nil {
		return err
	}
	return s.Send(frame)
}

// Receive reads a frame that holds one message of at most limit bytes.
func Receive(s *transport.Stream, limit int, message any) error {
	frame, err := s.Receive(limit)
	if err != nil {
		return err
	}
	return Decode(frame, message)
}

// Decode decodes data that holds one message.
func Decode(data []byte, message any) error {
	if err := Decoder.Unmarshal(data, message); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return nil
}

// Encode encodes a Hello or a Welcome, which cannot fail.
func Encode[M Hello | Welcome](message M) []byte {
	data, _ := cbor.Marshal(message)
	return data
}
