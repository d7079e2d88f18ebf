package raftnode

import (
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// This file defines the frames on a stream of protocol.ServiceRaft.
//
// The first byte of a frame is its [FrameType]. A frame of FrameRaft continues with a
// raftpb.MessageBatch. All other types carry side messages, which are the messages between
// members that Dragonboat did not create. They continue with a [SideBatch] in CBOR.
//
// The type numbers and the CBOR keys are part of the wire format. Unknown keys are ignored. An
// unknown type is an error, so a new one may be sent only on a stream whose version has it.

// FrameType is the first byte of a frame.
type FrameType byte

// The types of frames.
const (
	FrameRaft FrameType = 1 + iota
	FramePing
	FrameSuspicion
	FrameCommit
	FrameHeartbeat
)

// SideMessage is a side message.
type SideMessage interface {
	// Type returns the type of the frames that carry the message.
	Type() FrameType
}

// SideBatch is the content of a frame of side messages.
type SideBatch[M SideMessage] struct {
	Deployment uint64 `cbor:"1,keyasint"` // as in raftpb.MessageBatch
	Messages   []M    `cbor:"2,keyasint"`
}

// EncodeSideBatch returns the frame of a batch.
func EncodeSideBatch[M SideMessage](batch SideBatch[M]) []byte {
	var message M
	payload, _ := cbor.Marshal(batch) // every field can be encoded
	return append([]byte{byte(message.Type())}, payload...)
}

// DecodeSideBatch decodes the part of a frame that follows its type.
func DecodeSideBatch[M SideMessage](payload []byte) (SideBatch[M], error) {
	var batch SideBatch[M]
	err := wire.Decode(payload, &batch)
	return batch, err
}

// Route addresses a message from one replica of a group to another.
type Route struct {
	Group statemachine.GroupID `cbor:"1,keyasint"`
	From  catalog.ReplicaID    `cbor:"2,keyasint"`
	To    catalog.ReplicaID    `cbor:"3,keyasint"`
}

// RoutedMessage is a side message that has a Route.
type RoutedMessage interface {
	SideMessage
	Routing() Route
}

// Routing returns r. It lets the messages that embed a Route implement Routed.
func (r Route) Routing() Route { return r }

// PingMessage shows that its sender is running. It has no response, because both sides send pings.
type PingMessage struct {
	To   statemachine.NodeID `cbor:"1,keyasint"`
	Sent time.Duration       `cbor:"2,keyasint"` // since the sender's start
	// Echo is the Sent of the recipient's last ping, plus the time since that ping arrived. The
	// recipient subtracts it from its own time to get the round-trip time, as in RFC 3550, section
	// 6.4.1. It is 0 if no new ping has arrived.
	Echo time.Duration `cbor:"3,keyasint,omitempty"`
	// HasSample is set if Latency and Slow hold the sender's leadership.LatencySample.
	HasSample bool          `cbor:"4,keyasint,omitempty"`
	Latency   time.Duration `cbor:"5,keyasint,omitempty"`
	Slow      bool          `cbor:"6,keyasint,omitempty"`
	Idle      bool          `cbor:"7,keyasint,omitempty"` // the next ping may take long; see pinger
	// SchedulingDelay is the sender's own; see clock.SchedulingMonitor.Delay.
	SchedulingDelay time.Duration `cbor:"8,keyasint,omitempty"`
}

// SuspicionMessage states that the sender finds its leader down. It has the fields of a
// leadership.Suspicion.
type SuspicionMessage struct {
	Route    `cbor:"1,keyasint"`
	Leader   catalog.ReplicaID `cbor:"2,keyasint"`
	Term     uint64            `cbor:"3,keyasint"`
	LogTerm  uint64            `cbor:"4,keyasint"`
	LogIndex uint64            `cbor:"5,keyasint"`
	Slow     bool              `cbor:"6,keyasint,omitempty"`
}

// CommitMessage announces the saved term and commit index of a replica that has no leader.
type CommitMessage struct {
	Route     `cbor:"1,keyasint"`
	Term      uint64 `cbor:"2,keyasint"`
	Index     uint64 `cbor:"3,keyasint"`
	EntryTerm uint64 `cbor:"4,keyasint"` // of the entry at Index
}

// HeartbeatMessage is an extra heartbeat from the leader of Term, or an extra response to that
// leader. It confirms neither an entry nor a read.
type HeartbeatMessage struct {
	Route    `cbor:"1,keyasint"`
	Term     uint64 `cbor:"2,keyasint"`
	Response bool   `cbor:"3,keyasint,omitempty"`
}

// Type implements Message.
func (PingMessage) Type() FrameType { return FramePing }

// Type implements Message.
func (SuspicionMessage) Type() FrameType { return FrameSuspicion }

// Type implements Message.
func (CommitMessage) Type() FrameType { return FrameCommit }

// Type implements Message.
func (HeartbeatMessage) Type() FrameType { return FrameHeartbeat }
