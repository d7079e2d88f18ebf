package transport

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"
)

// frameHeaderBytes is the size of a frame's length and checksum.
const frameHeaderBytes = 8

const (
	// frameGrowBytes caps the initial allocation for a frame. The buffer then grows
	// as data arrives, so a forged length cannot exhaust memory.
	frameGrowBytes = 64 << 10
	// readBufferBytes is the read buffer size for the receiver of a Conn.
	readBufferBytes = 16 << 10
	// smallBufferBytes is the read buffer size for handshakes and streams, of which
	// there may be thousands.
	smallBufferBytes = 1 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errFrame = errors.New("malformed frame")

func frameHeader(frame []byte) [frameHeaderBytes]byte {
	var header [frameHeaderBytes]byte
	binary.BigEndian.PutUint32(header[:4], uint32(len(frame)))
	binary.BigEndian.PutUint32(header[4:], frameSum(header[:4], frame))
	return header
}

// appendFrame appends a frame's header and payload.
func appendFrame(to, frame []byte) []byte {
	header := frameHeader(frame)
	return append(append(to, header[:]...), frame...)
}

// frameSum returns the checksum of the encoded length and the payload.
func frameSum(length, frame []byte) uint32 {
	return crc32.Update(crc32.Checksum(length, castagnoli), castagnoli, frame)
}

// frameReader reads frames from a connection. It is not safe for concurrent use.
type frameReader struct {
	in *bufio.Reader
	// timeout, if nonzero, limits each read within a frame. Idle time between frames
	// is unlimited.
	timeout     time.Duration
	conn        interface{ SetReadDeadline(time.Time) error }
	hasDeadline bool
}

// newFrameReader returns a frameReader with no timeout.
func newFrameReader(r io.Reader) *frameReader {
	return &frameReader{in: bufio.NewReaderSize(r, smallBufferBytes)}
}

// next reads a frame of at most maxBytes into a new buffer. It returns io.EOF if
// the stream ends between frames and errFrame for malformed input. The reader is
// unusable after an error.
func (r *frameReader) next(maxBytes int) ([]byte, error) {
	if _, err := r.in.Peek(1); err != nil {
		return nil, err
	}
	header, err := r.header()
	if err != nil {
		return nil, noEOF(err)
	}
	length := binary.BigEndian.Uint32(header[:4])
	if uint64(length) > uint64(maxBytes) {
		return nil, fmt.Errorf("%w: size %d exceeds limit %d", errFrame, length, maxBytes)
	}
	frame, err := r.body(int(length))
	if err != nil {
		return nil, noEOF(err)
	}
	if want, got := binary.BigEndian.Uint32(header[4:]), frameSum(header[:4], frame); want != got {
		return nil, fmt.Errorf("%w: checksum mismatch: header has %08x, computed %08x", errFrame, want, got)
	}
	return frame, r.clearDeadline()
}

func (r *frameReader) header() (header [frameHeaderBytes]byte, err error) {
	if r.in.Buffered() < frameHeaderBytes {
		if err := r.extendDeadline(); err != nil {
			return header, err
		}
	}
	_, err = io.ReadFull(r.in, header[:])
	return header, err
}

func (r *frameReader) body(length int) ([]byte, error) {
	frame := make([]byte, 0, min(length, frameGrowBytes))
	for len(frame) < length {
		if len(frame) == cap(frame) {
			more := make([]byte, len(frame), min(length, 2*cap(frame)))
			copy(more, frame)
			frame = more
		}
		if r.in.Buffered() == 0 {
			if err := r.extendDeadline(); err != nil {
				return nil, err
			}
		}
		n, err := r.in.Read(frame[len(frame):cap(frame)])
		frame = frame[:len(frame)+n]
		if err != nil && len(frame) < length {
			return nil, err
		}
	}
	return frame, nil
}

func (r *frameReader) extendDeadline() error {
	if r.timeout == 0 {
		return nil
	}
	r.hasDeadline = true
	return r.conn.SetReadDeadline(time.Now().Add(r.timeout))
}

func (r *frameReader) clearDeadline() error {
	if !r.hasDeadline {
		return nil
	}
	r.hasDeadline = false
	return r.conn.SetReadDeadline(time.Time{})
}

// noEOF converts io.EOF to io.ErrUnexpectedEOF.
func noEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
