package transport

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/netip"
	"time"
)

const (
	MaxHelloBytes   = maxHelloBytes
	MaxBacklog      = 128 // for Backlog and ShrinkBacklog
	MaxStreamDials  = maxStreamDials
	MaxConnsPerNode = maxConnsPerNode
	LogInterval     = logInterval
)

var (
	ErrHello       = errHello
	ErrFrame       = errFrame
	ErrReply       = errReply
	AppendHello    = appendHello
	ParseHello     = parseHello
	AppendIdentity = appendIdentity
	ParseIdentity  = parseIdentity
	AppendFrame    = appendFrame
	DialThrottle   = dialThrottle
	Bind           = bind
	CloseListener  = closeListener
)

func ReadFrame(wire io.Reader, maxBytes int) ([]byte, error) {
	return newFrameReader(wire).next(maxBytes)
}

// ReadFrames decodes frames up to the first error.
func ReadFrames(wire []byte, maxBytes int) (frames [][]byte, err error) {
	r := newFrameReader(bytes.NewReader(wire))
	for {
		frame, err := r.next(maxBytes)
		if err != nil {
			return frames, err
		}
		frames = append(frames, frame)
	}
}

// AppendReply encodes a reply. Code 0 accepts the handshake.
func AppendReply(to []byte, code Code, reason string) []byte {
	if code == 0 {
		return appendReply(to, nil)
	}
	return appendReply(to, &RejectedError{Code: code, Reason: reason})
}

func ParseReply(wire []byte, peer Peer) (*RejectedError, error) { return parseReply(wire, peer) }

func (v Versions) Negotiate(other Versions) (uint16, bool) { return v.negotiate(other) }

func (t *TCP) ListenOn(inner net.Listener, addr string, h Handler) (io.Closer, error) {
	return t.listenOn(inner, addr, h)
}

func (t *TCP) SetResolve(resolve func(ctx context.Context, host string) ([]netip.Addr, error)) {
	t.resolve = resolve
}

// ShrinkBacklog limits later listeners to MaxBacklog pending handshakes.
func (t *TCP) ShrinkBacklog() *TCP {
	t.maxBacklog = MaxBacklog
	return t
}

func (t *throttle) Acquire(ctx context.Context) error { return t.acquire(ctx) }

func ThrottleSlots(listener io.Closer) chan struct{} { return listener.(*tcpListener).throttle.slots }

// Entries returns the number of paths and stream ends that m tracks.
func (m *Memory) Entries() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.paths) + len(m.streams)
}

type Backlog struct{ inner backlog }

// Add inserts conn and returns a function that removes it.
func (l *Backlog) Add(conn net.Conn) (remove func() bool) {
	l.inner.limit = MaxBacklog
	v, _ := l.inner.add(conn)
	return func() bool { return v != nil && l.inner.remove(v) }
}

func (l *Backlog) Close() { l.inner.close() }

func (t *TCP) Warn(category, msg string) { t.warn(category, msg) }

// RawConn returns the socket underlying conn.
func RawConn(conn Conn) net.Conn { return conn.(*tcpConn).socket.raw }

// Serial checks for new credentials and returns the serial number of the certificate in use.
func (r *Reloader) Serial() int64 { return r.get(context.Background()).pair.Leaf.SerialNumber.Int64() }

func NewDeadlineWriter(conn net.Conn, timeout time.Duration) io.Writer {
	return &deadlineWriter{conn: conn, timeout: timeout}
}
