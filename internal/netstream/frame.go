package netstream

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// MaxFrameBytes is the maximum size of a frame.
const MaxFrameBytes = 64 << 20

// frameType says what a frame's payload is. The values are part of the wire format.
type frameType uint8

const (
	frameHello     frameType = 1
	frameRejection frameType = 2
	frameData      frameType = 3
	frameEmpty     frameType = 4
)

// The layout of a frame's header; see the package documentation.
const (
	lengthOffset   = 1
	checksumOffset = 5
	headerBytes    = 9
)

// initialFrameBytes caps the first allocation for a payload. The buffer then grows
// as data arrives, so a forged length cannot exhaust memory.
const initialFrameBytes = 64 << 10

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errFrame = errors.New("malformed frame")

// appendHeader appends the header of a frame.
func appendHeader(to []byte, t frameType, payload []byte) []byte {
	start := len(to)
	to = append(to, byte(t))
	to = binary.BigEndian.AppendUint32(to, uint32(len(payload)))
	return binary.BigEndian.AppendUint32(to, checksum(to[start:], payload))
}

// appendFrame appends a frame's header and payload.
func appendFrame(to []byte, t frameType, payload []byte) []byte {
	return append(appendHeader(to, t, payload), payload...)
}

func checksum(typeAndLength, payload []byte) uint32 {
	return crc32.Update(crc32.Checksum(typeAndLength, castagnoli), castagnoli, payload)
}

// frameReader reads frames. It is not safe for concurrent use.
type frameReader struct {
	in     io.Reader
	header [headerBytes]byte // a field, so that it is not allocated for each frame
	meter  func(bytes int)   // may be nil; see Stream.Receive
}

// next reads a frame whose payload has at most limit bytes, into a new buffer. It returns io.EOF
// if the input ends between frames, and errFrame for malformed input. The reader is
// unusable after an error.
func (r *frameReader) next(limit int) (frameType, []byte, error) {
	if _, err := io.ReadFull(r.in, r.header[:]); err != nil {
		return 0, nil, err
	}
	length := binary.BigEndian.Uint32(r.header[lengthOffset:])
	if int64(length) > int64(limit) {
		return 0, nil, fmt.Errorf("%w: size %d exceeds limit %d", errFrame, length, limit)
	}
	payload, err := r.readPayload(int(length))
	if err != nil {
		return 0, nil, err
	}
	want := binary.BigEndian.Uint32(r.header[checksumOffset:])
	if got := checksum(r.header[:checksumOffset], payload); got != want {
		return 0, nil, fmt.Errorf("%w: checksum mismatch: header has %08x, computed %08x", errFrame, want, got)
	}
	return frameType(r.header[0]), payload, nil
}

func (r *frameReader) hold(bytes int) {
	if r.meter != nil {
		r.meter(bytes)
	}
}

func (r *frameReader) readPayload(length int) ([]byte, error) {
	var payload []byte
	for len(payload) < length {
		size := min(length, max(initialFrameBytes, 2*len(payload)))
		r.hold(len(payload) + size)
		grown := make([]byte, size)
		filled := copy(grown, payload)
		payload = grown
		r.hold(size)
		_, err := io.ReadFull(r.in, payload[filled:])
		if errors.Is(err, io.EOF) {
			return nil, io.ErrUnexpectedEOF
		}
		if err != nil {
			return nil, err
		}
	}
	return payload, nil
}
