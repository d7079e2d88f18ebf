package callstream

import (
	"errors"
	"fmt"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
)

// These limits are part of the wire format.
const (
	// maxMessageBytes limits the sum of the variable fields of a request or an answer.
	maxMessageBytes = 1<<20 + 16<<10
	// maxFrameBytes leaves room for the encoding of the longest message.
	maxFrameBytes = maxMessageBytes + 64<<10
	// maxFrameMessages limits what a frame of tiny messages makes its receiver allocate.
	maxFrameMessages = 1024
	// maxMatches limits Answer.Matches.
	maxMatches = 1024
)

var errMalformed = errors.New("malformed message")

// A hello says which service the dialer wants to reach.
type hello struct {
	Cluster catalog.ClusterID   `cbor:"1,keyasint,omitzero"`
	Node    statemachine.NodeID `cbor:"2,keyasint,omitzero"`
	Service string              `cbor:"3,keyasint,omitzero"`
}

// A Request asks an owner to run a call.
type Request struct {
	ID       uint64        `cbor:"1,keyasint,omitzero"` // set by the Hub; never 0 on a stream
	TimeLeft time.Duration `cbor:"2,keyasint,omitzero"` // set by the Hub; 0 if there is no deadline
	Method   string        `cbor:"3,keyasint,omitzero"`
	Key      string        `cbor:"4,keyasint,omitzero"`
	Argument []byte        `cbor:"5,keyasint,omitzero"`
}

func (r *Request) size() int { return len(r.Method) + len(r.Key) + len(r.Argument) }

// setDeadline sets TimeLeft. The zero time means that there is no deadline.
func (r *Request) setDeadline(deadline time.Time) {
	if !deadline.IsZero() {
		r.TimeLeft = max(time.Until(deadline), time.Nanosecond)
	}
}

// An Answer is the result of a request.
type Answer struct {
	ID      uint64   `cbor:"1,keyasint,omitzero"` // of the request, or closeID
	Status  Status   `cbor:"2,keyasint,omitzero"`
	Result  []byte   `cbor:"3,keyasint,omitzero"`
	Text    string   `cbor:"4,keyasint,omitzero"` // of the error
	Matches []string `cbor:"5,keyasint,omitzero"` // the texts of the known errors that it matches
}

// closeID is the ID of the answer that asks the dialer to close the stream.
const closeID = 0

func (a *Answer) size() int {
	size := len(a.Result) + len(a.Text)
	for _, match := range a.Matches {
		size += len(match)
	}
	return size
}

// A Status says what has become of a call. The values are part of the wire format. A caller must
// treat one that it does not know as StatusUnknown.
type Status uint8

// After these statuses, the call may have run.
const (
	StatusOK        Status = 1
	StatusUnchanged Status = 2 // the handler has failed, and has changed nothing
	StatusUnknown   Status = 3
)

// After these statuses, the call has not run, and never will.
const (
	StatusNotOwner   Status = 4 // the caller should look for the owner again
	StatusOverloaded Status = 5
	StatusDenied     Status = 6
	StatusNoMethod   Status = 7
	StatusInvalid    Status = 8
)

// decoder accepts invalid UTF-8, because keys and the texts of errors are arbitrary bytes. Its
// options are constant and valid.
var decoder, _ = cbor.DecOptions{
	UTF8:             cbor.UTF8DecodeInvalid,
	IndefLength:      cbor.IndefLengthForbidden,
	TagsMd:           cbor.TagsForbidden,
	MaxArrayElements: maxMatches,
}.DecMode()

// decodeFrame passes each message of frame to receive. The messages share no memory with frame.
func decodeFrame[M Request | Answer](frame []byte, receive func(*M)) error {
	for n := 1; len(frame) > 0; n++ {
		if n > maxFrameMessages {
			return fmt.Errorf("%w: the frame has over %d messages", errMalformed, maxFrameMessages)
		}
		message := new(M)
		rest, err := decoder.UnmarshalFirst(frame, message)
		if err != nil {
			return fmt.Errorf("%w: %v", errMalformed, err)
		}
		receive(message)
		frame = rest
	}
	return nil
}
