package netstream

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/transport"
)

const (
	// checkInterval is the time between the calls of Stream.check, each of which sends an empty
	// frame.
	checkInterval = 2 * time.Second
	// checkAlignment makes the checks of many streams coincide. Waking a thread costs more than a
	// check.
	checkAlignment = 50 * time.Millisecond
	// receiveTimeout is how long a read may wait for a byte. Two empty frames in a row can be late.
	receiveTimeout = 3 * checkInterval
	// clientFactor multiplies checkInterval and receiveTimeout for the frames of a client. With
	// thousands of clients, their empty frames would outnumber all others. A member needs them only
	// to free a dead client's connection.
	clientFactor = 5
	// sendTimeout is how long a write of writeBytes may block. It is long because the kernel wakes
	// a writer only after a third of the socket's buffer, which may be megabytes, has drained.
	sendTimeout = 30 * time.Second

	// writeBytes is the most data in one write, so that a large frame on a slow link shows
	// progress.
	writeBytes = 64 << 10
	// clientWriteBytes replaces writeBytes for a client, and so limits its TLS records. crypto/tls
	// keeps a buffer of over twice the largest record that a connection has received. After one
	// large frame from each of 8,000 clients, those buffers would take 300 MiB of a member's heap.
	clientWriteBytes = 4 << 10
	// copyBytes is the part of a frame that is copied, to be written together with its header. A
	// stream holds the copy for as long as its peer does not read.
	copyBytes = 4 << 10
	// readBufferBytes is small because a member may have thousands of streams.
	readBufferBytes = 2 << 10
)

// A Stream is an authenticated, duplex sequence of frames. [Endpoint.Dial] and [Request.Accept]
// return one. Its methods are safe for concurrent use, except that only one goroutine may call
// Receive at a time.
//
// Only Receive notices that the peer has become silent. The owner of a stream should therefore keep
// a goroutine in Receive even if it expects no frames.
type Stream struct {
	endpoint  *Endpoint
	raw       net.Conn // closing it aborts all I/O
	conn      net.Conn // raw, wrapped in TLS if enabled
	peer      transport.Identity
	version   uint16
	roundTrip time.Duration
	trust     *streamTrust  // nil without TLS
	expiring  chan struct{} // wakes WaitExpiring

	ctx    context.Context // ends when the stream does, and says why
	cancel context.CancelCauseFunc

	frames   frameReader
	reading  progress
	opened   time.Time
	lastRead atomic.Int64 // a time.Duration since opened

	sending chan struct{} // a lock; waiting for a mutex would stop a synctest clock
	sendErr error         // guarded by sending
	writing progress
	checks  atomic.Uint64 // calls of check

	mu    sync.Mutex
	timer *time.Timer // calls check
}

var (
	errStreamClosed = fmt.Errorf("%w: stream was closed locally", ErrClosed)
	errNotReading   = fmt.Errorf("%w: nothing could be sent for %v", ErrUnreachable, sendTimeout)
)

// newStream returns the stream on a connection whose handshake has succeeded.
func newStream(h *handshake) *Stream {
	s := &Stream{
		endpoint:  h.endpoint,
		raw:       h.raw,
		conn:      h.conn,
		peer:      h.peer,
		version:   h.version,
		roundTrip: h.roundTrip,
		opened:    time.Now(),
		expiring:  make(chan struct{}, 1),
		sending:   make(chan struct{}, 1),
	}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.frames.in = bufio.NewReaderSize(progressReader{s}, readBufferBytes)
	if h.certificate != nil {
		s.trust = newStreamTrust(s, h.certificate)
	}
	s.mu.Lock()
	s.timer = time.AfterFunc(checkInterval, s.check)
	s.mu.Unlock()
	s.CloseOnDone(h.endpoint.ctx)
	return s
}

// Peer returns the identity of the remote side. With TLS, it has been verified against the
// certificate, except for the node ID.
func (s *Stream) Peer() transport.Identity { return s.peer }

// LocalAddr returns this side's network address.
func (s *Stream) LocalAddr() net.Addr { return s.raw.LocalAddr() }

// Version returns the protocol version to use, which is the lower [Config.Version] of the two
// sides.
func (s *Stream) Version() uint16 { return s.version }

// RoundTrip returns an estimate of the round-trip time, which the dialer takes from the fastest
// step of the handshake. It is zero on the listener's side.
func (s *Stream) RoundTrip() time.Duration { return s.roundTrip }

// Reads returns the number of reads from the connection that have ended. It rises while a large
// frame arrives, and thus shows that the peer is sending before Receive returns.
func (s *Stream) Reads() uint64 { return s.reading.calls.Load() / 2 }

// LastRead returns when the last of the reads that [Stream.Reads] counts has ended. Before the
// first, it returns the end of the handshake.
func (s *Stream) LastRead() time.Time { return s.opened.Add(time.Duration(s.lastRead.Load())) }

// WaitExpiring blocks until a dialed stream should be replaced, and then returns true. It returns
// false once the stream has ended. The caller should dial first, and close this stream only if that
// succeeds. Otherwise it should call WaitExpiring again, which then waits for up to about 10
// seconds.
//
// A stream should be replaced at a random time before either side's certificate expires, soon after
// the local certificate has changed, and when the peer's CA has left the roots.
func (s *Stream) WaitExpiring() bool {
	select {
	case <-s.expiring:
	case <-s.ctx.Done():
	}
	return s.ctx.Err() == nil
}

// Send writes frame and does not retain it. It blocks while the connection's buffers are full. A
// nil error does not mean that the frame has arrived.
//
// After an error, later calls fail too. The error wraps [ErrClosed] after a local Close, and
// [transport.ErrInvalid] if frame is larger than [MaxFrameBytes].
func (s *Stream) Send(frame []byte) error {
	if len(frame) > MaxFrameBytes {
		s.fail(fmt.Errorf("%w: frame size %d exceeds limit %d", transport.ErrInvalid, len(frame), MaxFrameBytes))
	}
	s.sending <- struct{}{} // the holder returns at the latest when the stream ends
	defer func() { <-s.sending }()
	return s.sendLocked(frameData, frame)
}

// sendLocked writes a frame. It leaves the stream open after an error: if the peer has
// disconnected, Receive can still return its last frames.
func (s *Stream) sendLocked(t frameType, payload []byte) error {
	if s.sendErr == nil && s.ctx.Err() == nil {
		s.sendErr = s.writeFrame(t, payload)
	}
	if cause := context.Cause(s.ctx); cause != nil {
		return cause
	}
	if s.sendErr != nil {
		return s.broken(s.sendErr)
	}
	return nil
}

var writeBuffers = sync.Pool{New: func() any { return new([copyBytes]byte) }}

// writeFrame takes one write for a small frame, and does not copy a large one in full.
func (s *Stream) writeFrame(t frameType, payload []byte) error {
	buffer := writeBuffers.Get().(*[copyBytes]byte)
	defer writeBuffers.Put(buffer)
	first := min(len(payload), copyBytes-headerBytes)
	next := append(appendHeader(buffer[:0], t, payload), payload[:first]...)
	rest := payload[first:]
	limit := writeBytes
	if s.endpoint.self.Client != "" {
		limit = clientWriteBytes
	}
	for len(next) > 0 {
		s.writing.begin()
		_, err := s.conn.Write(next)
		s.writing.end()
		if err != nil {
			return err
		}
		next = rest[:min(len(rest), limit)]
		rest = rest[len(next):]
	}
	return nil
}

// Receive blocks until a frame arrives or the stream ends. The caller may retain the frame. A
// frame of more than limit bytes breaks the stream.
//
// After an error, the stream is closed. The error wraps [ErrClosed] after a local Close,
// [ErrUnreachable] if the peer has become silent, and io.EOF if the peer has closed the stream.
//
// meter, if not nil, lets the caller account for a frame that is still arriving. The frame's buffer
// grows with the data. Before each allocation, and after it has dropped an old buffer, Receive
// calls meter with the total number of bytes that it then holds. meter may close the stream.
func (s *Stream) Receive(limit int, meter func(bytes int)) ([]byte, error) {
	s.frames.meter = meter
	for s.ctx.Err() == nil {
		t, payload, err := s.frames.next(min(max(limit, 0), MaxFrameBytes))
		switch {
		case err != nil:
			if errors.Is(err, errFrame) {
				s.endpoint.warn("frame", "closed a stream after a malformed frame", "peer", s.peer.String(), "address", s.raw.RemoteAddr().String(), "err", err)
			}
			s.fail(s.broken(err))
		case t == frameData:
			return payload, nil
		case t != frameEmpty || len(payload) > 0:
			s.fail(s.broken(fmt.Errorf("%w: unexpected type %d", errFrame, t)))
		}
	}
	return nil, context.Cause(s.ctx)
}

// Close closes the stream and unblocks Send and Receive. Frames already sent are delivered on a
// best-effort basis. Close never blocks, and may be called more than once.
func (s *Stream) Close() { s.fail(errStreamClosed) }

// CloseOnDone arranges for the stream to be closed when ctx is done. It retains nothing after the
// stream has ended.
func (s *Stream) CloseOnDone(ctx context.Context) {
	stop := context.AfterFunc(ctx, s.Close)
	context.AfterFunc(s.ctx, func() { stop() })
}

// fail ends the stream. Only the first cause is kept. It omits the TLS close_notify alert, which
// could block; framing detects truncation.
func (s *Stream) fail(cause error) {
	s.cancel(cause)
	_ = s.raw.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer.Stop()
}

func (s *Stream) broken(cause error) error {
	return fmt.Errorf("transport: stream with %s broken: %w", s.peer, cause)
}

// check runs every checkInterval. It ends a stream that has stalled. On any other, it sends an
// empty frame and starts the checks of the certificates.
func (s *Stream) check() {
	if err := s.checkAndReschedule(); err != nil {
		s.fail(s.broken(err))
		return
	}
	if s.trust != nil {
		s.trust.startCheck()
	}
	if s.endpoint.self.Client != "" && s.checks.Add(1)%clientFactor != 0 {
		return
	}
	select {
	case s.sending <- struct{}{}:
		defer func() { <-s.sending }()
		_ = s.sendLocked(frameEmpty, nil) // Send and Receive report a failure
	default: // a frame is being written, and its bytes serve as well
	}
}

// checkAndReschedule returns why the stream must end, or else schedules the next check. That
// check can thus end an empty frame that blocks.
func (s *Stream) checkAndReschedule() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	timeout := receiveTimeout
	if s.peer.Client != "" {
		timeout *= clientFactor
	}
	silentFor := s.reading.stalledFor()
	if silentFor > 0 { // an idle process with working streams need not measure its scheduling delay
		timeout = s.endpoint.Extend(timeout)
	}
	switch {
	case s.ctx.Err() != nil:
		return context.Cause(s.ctx)
	case silentFor >= timeout:
		return fmt.Errorf("%w: nothing received for %v", ErrUnreachable, timeout)
	case s.writing.stalledFor() >= sendTimeout:
		return errNotReading
	}
	now := time.Now()
	s.timer.Reset(now.Add(checkInterval).Round(checkAlignment).Sub(now))
	return nil
}

// progress detects a read or write that blocks for long.
//
// It counts checks instead of time. Suppose that this process is paused for a minute, while the
// peer's empty frames arrive in the socket. When it resumes, a deadline would have expired before
// they are read, but only one check has been added.
type progress struct {
	calls atomic.Uint64 // counts both the begin and the end of a call, so it is odd during one

	// Used only by stalledFor.
	seen   uint64 // calls at the last check
	checks int    // consecutive checks that have found it unchanged
}

func (p *progress) begin() { p.calls.Add(1) }
func (p *progress) end()   { p.calls.Add(1) }

// stalledFor returns a lower bound for the duration of the call in progress. It must be called once
// every checkInterval.
func (p *progress) stalledFor() time.Duration {
	calls := p.calls.Load()
	inCall := calls%2 == 1
	if inCall && calls == p.seen {
		p.checks++
	} else {
		p.seen = calls
		p.checks = 0
	}
	return time.Duration(p.checks) * checkInterval
}

// progressReader reads from a stream's connection, and records each read.
type progressReader struct{ s *Stream }

func (r progressReader) Read(p []byte) (int, error) {
	r.s.reading.begin()
	defer r.s.reading.end()
	n, err := r.s.conn.Read(p)
	r.s.lastRead.Store(int64(time.Since(r.s.opened)))
	return n, err
}
