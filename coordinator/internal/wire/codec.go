package wire

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
)

var (
	// ErrProtocol means that the peer has sent an invalid message.
	ErrProtocol = errors.New("protocol violation")
	// ErrUnsupported means that a request has a field or an Op that this version does not know.
	ErrUnsupported = errors.New("request is not supported by this member's version: upgrade the member")
)

// Limits on what a frame can make its receiver allocate. An array element can be a single byte in
// the frame and hundreds in memory, so the size of the frame is not enough.
const (
	// maxElements limits the elements of all arrays in a frame together.
	maxElements = 1 << 18
	// maxMapPairs limits each map. The largest in use has an entry for each group.
	maxMapPairs = 1 << 14
)

var (
	// decoder accepts invalid UTF-8, because keys and metadata are arbitrary bytes.
	decoder        = newDecoder(cbor.DecOptions{UTF8: cbor.UTF8DecodeInvalid})
	utf8Decoder    = newDecoder(cbor.DecOptions{UTF8: cbor.UTF8RejectInvalid})
	requestDecoder = newDecoder(cbor.DecOptions{
		UTF8:              cbor.UTF8DecodeInvalid,
		ExtraReturnErrors: cbor.ExtraDecErrorUnknownField,
		MaxArrayElements:  protocol.MaxWaitQueues,
	})
)

// newDecoder returns a decoder that checks that a message is well formed before it allocates.
func newDecoder(options cbor.DecOptions) cbor.DecMode {
	options.IndefLength = cbor.IndefLengthForbidden
	options.TagsMd = cbor.TagsForbidden
	options.MaxMapPairs = maxMapPairs
	mode, _ := options.DecMode() // the options are constant and valid
	return mode
}

// Encode encodes a Hello or a Welcome, which cannot fail.
func Encode[M Hello | Welcome](message M) []byte {
	data, _ := cbor.Marshal(message)
	return data
}

// Send writes a frame that holds one message.
func Send(s *netstream.Stream, message any) error {
	frame, err := cbor.Marshal(message)
	if err != nil {
		return err
	}
	return s.Send(frame)
}

// AppendResponse appends r to a frame. result, if not nil, is the encoding of a protocol.Result,
// and takes the place of r.Result.
func AppendResponse(frame *bytes.Buffer, r *Response, result cbor.RawMessage) error {
	if result == nil {
		return cbor.MarshalToBuffer(r, frame)
	}
	type withResult struct {
		*Response
		Result cbor.RawMessage `cbor:"12,keyasint"` // hides Response.Result
	}
	return cbor.MarshalToBuffer(withResult{r, result}, frame)
}

// Decode decodes data that holds one message, and ignores unknown fields. The error wraps
// [ErrProtocol].
func Decode(data []byte, message any) error { return decode(decoder, data, message) }

// DecodeUTF8 is like Decode, but rejects strings that are not valid UTF-8. It is for messages whose
// strings may be stored as JSON, which would alter them.
func DecodeUTF8(data []byte, message any) error { return decode(utf8Decoder, data, message) }

func decode(mode cbor.DecMode, data []byte, message any) error {
	if err := checkElements(data, maxElements); err != nil {
		return err
	}
	if err := mode.Unmarshal(data, message); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return nil
}

// DecodeRequest decodes a frame from a process. If the request has an unknown field or Op, the
// error is [ErrUnsupported], and only the ID of the result is set. Other errors wrap [ErrProtocol].
func DecodeRequest(frame []byte) (Request, error) {
	var r Request
	err := decode(requestDecoder, frame, &r)
	if err == nil && r.Op <= lastOp {
		return r, nil
	}
	var unknown *cbor.UnknownFieldError
	if err != nil && !errors.As(err, &unknown) {
		return Request{}, err
	}
	// Decoding stops at an unknown field, and the ID may follow it.
	var header struct {
		ID uint64 `cbor:"3,keyasint"`
	}
	if err := Decode(frame, &header); err != nil {
		return Request{}, err
	}
	return Request{ID: header.ID}, ErrUnsupported
}

// DecodeResponses calls fn for each response in a frame from a member. It stops at the first error,
// which is that of fn or wraps [ErrProtocol].
func DecodeResponses(frame []byte, fn func(*Response) error) error {
	err := checkElements(frame, maxElements)
	for err == nil && len(frame) > 0 {
		var r Response
		frame, err = decoder.UnmarshalFirst(frame, &r)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrProtocol, err)
		}
		err = fn(&r)
	}
	return err
}

// CBOR's major types and the encoding of their argument; see RFC 8949, section 3.
const (
	majorBytes = 2
	majorText  = 3
	majorArray = 4

	argumentBits     = 5
	oneByteArgument  = 24 // the next three values stand for 2, 4 and 8 bytes
	maxArgumentBytes = 8
)

// checkElements returns an error if the arrays in data have more than limit elements in
// total. The decoder limits only each array, and nested ones multiply. checkElements may accept
// malformed data, which the decoder rejects before it allocates.
func checkElements(data []byte, limit uint64) error {
	if uint64(len(data)) <= limit {
		return nil // each element takes at least a byte
	}
	var elements uint64
	for len(data) > 0 {
		major := data[0] >> argumentBits
		argument := uint64(data[0] % (1 << argumentBits))
		data = data[1:]
		if argument >= oneByteArgument {
			size := min(1<<(argument-oneByteArgument), maxArgumentBytes, len(data))
			argument = 0
			for _, b := range data[:size] {
				argument = argument<<8 | uint64(b)
			}
			data = data[size:]
		}
		switch major {
		case majorBytes, majorText:
			data = data[min(argument, uint64(len(data))):]
		case majorArray:
			if argument > limit-elements {
				return fmt.Errorf("%w: frame has more than %d array elements", ErrProtocol, limit)
			}
			elements += argument
		}
	}
	return nil
}
