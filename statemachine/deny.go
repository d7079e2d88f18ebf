package statemachine

// Deny takes the place of an [Acquire] that its sender has no right to make. It changes nothing,
// and results in a [CommandRejected] event with RejectedDenied.
//
// A member puts it into a client's batch. It cannot drop the batch instead, because that also
// renews and releases the session's other requests. Nor can it answer the Acquire itself. The
// session may have sent the same batch to another member, whose policy differs, and only the log
// shows which of the two copies took effect.
type Deny struct {
	Seq Seq // of the Acquire
	Denial
}

func (Deny) command() {}

// Denial says which right an Acquire lacks. The machine only reports it. It holds no text, so that
// a batch does not grow when its commands are denied.
type Denial struct {
	Right Right `cbor:"1,keyasint,omitzero"`
	// Claim is an index in Acquire.Claims, for RightLock.
	Claim uint8 `cbor:"2,keyasint,omitzero"`
	// Limit is the longest allowed duration in nanoseconds, the longest allowed queue, or the
	// allowed requests per second.
	Limit int64 `cbor:"3,keyasint,omitzero"`
}

// Right is something that an Acquire may be denied.
type Right uint8

// The rights. The values are part of the log format.
const (
	RightLock      Right = 1 // to lock a key
	RightTTL       Right = 2 // to use a TTL and a lock-delay of that total length
	RightMinHold   Right = 3
	RightMemberTTL Right = 4 // like RightTTL, for the limit of a member instead of a policy
	RightQueue     Right = 5 // to join a queue of that length
	RightRate      Right = 6 // to make another request so soon
)
