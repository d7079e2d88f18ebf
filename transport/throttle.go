package transport

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"sync"
	"time"
)

// throttle limits concurrent handshake work. Without it, a burst of
// clients would fill the scheduler's run queues, delay Raft traffic and time out
// together.
type throttle struct {
	slots chan struct{}
	users int // for an entry of dialThrottles, which guards it
}

func newThrottle(slots int) *throttle {
	return &throttle{slots: make(chan struct{}, slots)}
}

// acquire takes a slot. It waits for at most half of the available time, so that an
// overloaded queue does not admit only handshakes that are about to time out.
func (t *throttle) acquire(ctx context.Context) error {
	available := handshakeTimeout
	if deadline, ok := ctx.Deadline(); ok {
		available = min(available, time.Until(deadline))
	}
	ctx, cancel := context.WithTimeout(ctx, available/2)
	defer cancel()
	select {
	case t.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("too many concurrent handshakes: %w", ctx.Err())
	}
}

func (t *throttle) release() { <-t.slots }

// keyExchangeLimit returns the number of CPUs that a listener may use for TLS
// key exchanges.
func keyExchangeLimit() int { return max(runtime.GOMAXPROCS(0)/2, 1) }

// maxDials limits a process's concurrent handshakes with one address.
const maxDials = 32

// dialThrottles is shared by all endpoints because they share the CPUs. It is keyed
// by address so that an unresponsive node does not delay dials to the others.
var dialThrottles = struct {
	sync.Mutex
	byTarget map[dialTarget]*throttle
}{byTarget: make(map[dialTarget]*throttle)}

// dialTarget is an address in one network.
type dialTarget struct {
	network Network
	address string
}

// acquireDialSlot waits until this process may start another handshake with address.
func acquireDialSlot(ctx context.Context, network Network, address string) (release func(), err error) {
	target := dialTarget{network, address}
	dialThrottles.Lock()
	t := dialThrottles.byTarget[target]
	if t == nil {
		t = newThrottle(maxDials)
		dialThrottles.byTarget[target] = t
	}
	t.users++
	dialThrottles.Unlock()

	leave := func() {
		dialThrottles.Lock()
		defer dialThrottles.Unlock()
		t.users--
		if t.users == 0 {
			delete(dialThrottles.byTarget, target)
		}
	}
	if err := t.acquire(ctx); err != nil {
		leave()
		return nil, err
	}
	return func() {
		t.release()
		leave()
	}, nil
}

// maxTLSHandshakeBytes limits the input of an inbound TLS handshake. By itself,
// crypto/tls would buffer 256 KiB for each connection in the backlog.
const maxTLSHandshakeBytes = 32 << 10

// handshakeConn limits the memory and CPU used by an inbound TLS handshake.
type handshakeConn struct {
	net.Conn
	read     int
	finished bool
	held     *throttle // non-nil while holding a slot
}

// acquire takes a slot until the next write, so a slow peer cannot hold it.
func (c *handshakeConn) acquire(ctx context.Context, t *throttle) error {
	if err := t.acquire(ctx); err != nil {
		c.Close() // the dialer would report a TLS alert as a rejection
		return err
	}
	c.held = t
	return nil
}

func (c *handshakeConn) release() {
	if c.held != nil {
		c.held.release()
		c.held = nil
	}
}

// finish removes the limits.
func (c *handshakeConn) finish() {
	c.release()
	c.finished = true
}

// Read implements io.Reader.
func (c *handshakeConn) Read(p []byte) (int, error) {
	if c.finished {
		return c.Conn.Read(p)
	}
	if c.read == maxTLSHandshakeBytes {
		return 0, fmt.Errorf("TLS handshake exceeds %d bytes", maxTLSHandshakeBytes)
	}
	n, err := c.Conn.Read(p[:min(len(p), maxTLSHandshakeBytes-c.read)])
	c.read += n
	return n, err
}

// Write implements io.Writer.
func (c *handshakeConn) Write(p []byte) (int, error) {
	c.release()
	return c.Conn.Write(p)
}
