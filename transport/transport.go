package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
)

// MaxFrameBytes is the maximum size of a frame.
const MaxFrameBytes = 64 << 20

// Limits of a connection's send queue. A full queue plus the frame being passed
// to Receive gives the documented buffer limit of 2*MaxFrameBytes.
const (
	maxQueueFrames = 1024
	maxQueueBytes  = MaxFrameBytes
)

// Network creates listeners and connections. It is safe for concurrent use.
type Network interface {
	// Listen listens on addr and passes incoming frames to h, which may be called
	// before Listen returns. Errors wrap ErrAddressInUse, ErrInvalid or ErrClosed.
	//
	// Closing the listener breaks its connections, discards their buffered frames
	// and waits for running Receive and Endpoint.Serve calls, which must not call Close.
	// The address can be reused once Close returns. Close is idempotent.
	Listen(addr string, h Handler) (io.Closer, error)

	// Dial connects to the address given by the to argument. It blocks until the
	// handshake completes or ctx is done; ctx does not affect the returned
	// connection, which the caller must close. The from argument is the caller's
	// advertised address and need not have a listener.
	//
	// Errors wrap ErrUnreachable, ErrRejected, ErrInvalid, ErrClosed or ctx.Err(). If the
	// address has no listener, the error also wraps ErrRefused.
	Dial(ctx context.Context, from, to string, kind Kind) (Conn, error)
}

// Handler receives frames from other nodes.
type Handler interface {
	// Receive handles one frame and may retain it. Calls are sequential for one
	// connection and concurrent across connections. The from argument describes the
	// sender as of the handshake.
	//
	// Returning an error breaks the connection and discards its remaining frames.
	// The sender sees ErrBroken, not the returned error. TCP logs the error unless
	// it wraps ErrClosed.
	Receive(from Peer, kind Kind, frame []byte) error
}

// Conn is the sending end of a one-way connection. It is safe for concurrent use.
type Conn interface {
	// Send queues a copy of frame for delivery, blocking while the queue is full. A
	// nil error does not mean that the frame has arrived.
	//
	// After an error, the frame is not delivered and the connection is unusable. The
	// error wraps ErrBroken, ErrClosed or, if the frame exceeds MaxFrameBytes,
	// ErrInvalid.
	Send(frame []byte) error

	// Close closes the connection without blocking. Queued frames are delivered in
	// the background, and blocked Send calls return ErrClosed. Closing a closed or
	// broken connection returns nil.
	Close() error
}

func checkListen(addr string, h Handler) error {
	switch {
	case addr == "":
		return fmt.Errorf("%w: listen: empty address", ErrInvalid)
	case h == nil:
		return fmt.Errorf("%w: listen at %q: nil handler", ErrInvalid, addr)
	}
	return nil
}

func checkDial(from, to string, kind Kind) error {
	switch {
	case from == "":
		return fmt.Errorf("%w: dial to %q: empty source address", ErrInvalid, to)
	case to == "":
		return fmt.Errorf("%w: dial from %q: empty destination address", ErrInvalid, from)
	case !kind.Valid():
		return fmt.Errorf("%w: dial from %q to %q: unknown %s", ErrInvalid, from, to, kind)
	}
	return nil
}

func checkFrame(frame []byte) error {
	if len(frame) > MaxFrameBytes {
		return fmt.Errorf("%w: frame size %d exceeds limit %d", ErrInvalid, len(frame), MaxFrameBytes)
	}
	return nil
}

// invalid returns an error that wraps both err and ErrInvalid.
func invalid(err error) error {
	if errors.Is(err, ErrInvalid) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrInvalid, err)
}

var (
	// ErrInvalid indicates an invalid argument or configuration.
	ErrInvalid = errors.New("transport: invalid argument")
	// ErrAddressInUse indicates that the address already has a listener, possibly
	// one that is still closing.
	ErrAddressInUse = errors.New("transport: address in use")
	// ErrUnreachable indicates that Dial could not reach a listener.
	ErrUnreachable = errors.New("transport: unreachable")
	// ErrRefused indicates that the destination actively refused a dial: nothing listens
	// on the address, or a firewall rejects it. It wraps ErrUnreachable.
	ErrRefused = fmt.Errorf("%w (refused)", ErrUnreachable)
	// ErrRejected indicates that either side rejected the handshake. See
	// [RejectedError].
	ErrRejected = errors.New("transport: connection rejected")
	// ErrBroken indicates that an established connection has failed.
	ErrBroken = errors.New("transport: connection broken")
	// ErrClosed indicates that the connection or network was closed locally.
	ErrClosed = errors.New("transport: closed")
)

// Kind is the type of traffic on a connection. Each kind uses its own connections
// so that a large snapshot cannot delay Raft messages.
type Kind uint8

// Connection kinds. The values are part of the wire format.
const (
	KindRaft     Kind = 1 // Raft messages
	KindSnapshot Kind = 2 // snapshot chunks

	kindStream Kind = 3 // a Stream; not valid for Dial
)

// String returns the name of k as used in ALPN.
func (k Kind) String() string {
	switch k {
	case KindRaft:
		return "messages"
	case KindSnapshot:
		return "chunks"
	case kindStream:
		return "client"
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// Valid reports whether k is a kind that Dial accepts.
func (k Kind) Valid() bool { return k == KindRaft || k == KindSnapshot }

var kinds = [...]Kind{KindRaft, KindSnapshot, kindStream}

// protocol returns the ALPN protocol name for k. The suffix is the version of the
// wire format.
func (k Kind) protocol() string { return "palisade-" + k.String() + "/1" }

// unsupported returns the reason for a rejection by a listener that lacks k.
func (k Kind) unsupported() string {
	return "listener does not support protocol version " + k.protocol()
}

// protocols returns the ALPN protocol names of all kinds.
func protocols() []string {
	var names []string
	for _, k := range kinds {
		names = append(names, k.protocol())
	}
	return names
}
