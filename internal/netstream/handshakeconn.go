package netstream

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
)

const (
	// maxTLSHandshakeBytes limits the input of a TLS handshake, and thus the work of parsing it. By
	// itself, crypto/tls would buffer 256 KiB for each connection in the backlog.
	maxTLSHandshakeBytes = 32 << 10
	// maxClientHelloBytes limits the part of that input before the listener answers. A dialer sends
	// about 1.5 KiB. crypto/tls keeps the parsed message, in which a list can be ten times as
	// large.
	maxClientHelloBytes = 4 << 10
	// handshakeReadBytes holds a ClientHello. crypto/tls reads in smaller parts, each of which
	// would otherwise be a step of its own.
	handshakeReadBytes = 4 << 10
	// maxRecordBytes holds the largest TLS record, and a few key updates.
	maxRecordBytes = 18 << 10
)

// keyExchanges omits P-384 and P-521. They take up to milliseconds, and the peer gets to choose.
// P-256 is for processes in FIPS 140 mode.
var keyExchanges = []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256}

// handshakeConn limits the resources of a TLS handshake, until finish is called.
//
// On a listener, crypto/tls computes only during one of the handshakeSteps: a step begins when data
// has arrived, and ends when crypto/tls needs more. The peer thus cannot move work out of the
// steps, for example by provoking a HelloRetryRequest. Writes are delayed until the step has ended,
// so a peer that does not read cannot prolong one.
type handshakeConn struct {
	net.Conn
	ctx      context.Context
	steps    *handshakeSteps // nil on a dialer
	finished bool

	received int // in the handshake, and afterwards in the current call of serverConn.Read
	buffer   []byte
	unread   []byte // in buffer
	unsent   []byte
}

// Read implements io.Reader.
func (c *handshakeConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		if c.finished {
			return c.readRecord(p)
		}
		if err := c.fill(); err != nil {
			return 0, err
		}
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	if len(c.unread) == 0 {
		c.unread = nil // a stream must not retain the buffer
	}
	return n, nil
}

// fill ends the running step, waits for data, and begins the next step.
func (c *handshakeConn) fill() error {
	if err := c.endStep(); err != nil {
		return err
	}
	input, limit := "TLS handshake", maxTLSHandshakeBytes
	if c.steps != nil && !c.steps.answered {
		input, limit = "ClientHello", maxClientHelloBytes
	}
	if c.received >= limit {
		return fmt.Errorf("%s exceeds %d bytes", input, limit)
	}
	if c.buffer == nil {
		c.buffer = make([]byte, handshakeReadBytes)
	}
	n, err := c.Conn.Read(c.buffer[:min(len(c.buffer), limit-c.received)])
	if n == 0 {
		return err
	}
	c.received += n
	if c.steps != nil {
		if err := c.steps.begin(c.ctx); err != nil {
			return err
		}
	}
	c.unread = c.buffer[:n]
	return nil
}

// Write implements io.Writer.
func (c *handshakeConn) Write(p []byte) (int, error) {
	if c.finished || c.steps == nil {
		return c.Conn.Write(p)
	}
	c.unsent = append(c.unsent, p...)
	return len(p), nil
}

// endStep ends the running step, if any, and sends its output.
func (c *handshakeConn) endStep() error {
	if c.steps == nil {
		return nil
	}
	c.steps.end()
	if len(c.unsent) == 0 {
		return nil
	}
	_, err := c.Conn.Write(c.unsent)
	c.unsent = nil
	return err
}

// finish removes the limits of the handshake.
func (c *handshakeConn) finish() {
	_ = c.endStep() // the last step writes at most an alert
	c.finished = true
	c.buffer = nil
}

// readRecord reads after the handshake. On a listener, it applies the limit of serverConn.
func (c *handshakeConn) readRecord(p []byte) (int, error) {
	if c.steps == nil {
		return c.Conn.Read(p)
	}
	if c.received >= maxRecordBytes {
		return 0, fmt.Errorf("more than %d bytes of TLS input without data", maxRecordBytes)
	}
	n, err := c.Conn.Read(p[:min(len(p), maxRecordBytes-c.received)])
	c.received += n
	return n, err
}

// serverConn is a listener's TLS connection after its handshake. It limits the input that one Read
// may consume. Otherwise a client could send most of a handshake message of 256 KiB on each of its
// connections, and crypto/tls would buffer that where no limit counts it.
type serverConn struct {
	*tls.Conn
	input *handshakeConn
}

// Read implements io.Reader.
func (c serverConn) Read(p []byte) (int, error) {
	c.input.received = 0
	return c.Conn.Read(p)
}
