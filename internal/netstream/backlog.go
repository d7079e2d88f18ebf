package netstream

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/palisade-go/palisade/internal/osutil"
)

// backlogLimit returns the maximum number of pending handshakes per listener. It
// leaves room for all clients of a failed node to reconnect at once, but keeps a
// flood from exhausting the process's file descriptors. Tests replace it.
var backlogLimit = func() int {
	const lowest, highest = 128, 4096
	files, err := osutil.FileLimit()
	if err != nil {
		return lowest
	}
	return int(min(max(files/4, lowest), highest))
}

// backlog tracks a listener's pending handshakes, oldest first. It is safe for
// concurrent use.
//
// When the backlog is full, a new connection drops the oldest one from the
// source with the most entries. A flood therefore displaces its own connections
// before those of cluster members. If all connections share one source, a
// handshake survives until limit newer ones arrive. Rejecting new
// connections instead would let that many idle clients block the listener until
// they time out.
type backlog struct {
	limit int

	mu      sync.Mutex
	pending []*pendingConn
	sources map[string]*source // of the entries in pending, by address
}

// source is the state of the pending handshakes from one address.
type source struct {
	address string // see sourceOf
	pending int    // guarded by backlog.mu

	// firstSteps limits the steps of handshakes that the listener has not answered yet, and
	// laterSteps those of the others. Suppose that they shared a semaphore, and that many clients
	// behind a proxy dial at once. Each would wait behind all the others once more after its
	// answer, now with less time left. Under a lasting overload, no handshake would finish.
	firstSteps, laterSteps semaphore
}

// pendingConn is a connection that has not completed its handshake.
type pendingConn struct {
	conn   net.Conn
	cancel context.CancelFunc // ends the handshake's waits other than those for I/O
	source *source
	closed bool // closed by the backlog; guarded by backlog.mu
}

// add inserts conn and returns its entry and the entry dropped for it, if any.
func (b *backlog) add(conn net.Conn, cancel context.CancelFunc) (added, dropped *pendingConn) {
	address := sourceOf(conn.RemoteAddr())
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.pending) >= b.limit {
		dropped = b.dropLocked()
	}
	if b.sources == nil {
		b.sources = make(map[string]*source)
	}
	if b.sources[address] == nil {
		b.sources[address] = &source{address: address, firstSteps: newStepSemaphore(), laterSteps: newStepSemaphore()}
	}
	v := &pendingConn{conn: conn, cancel: cancel, source: b.sources[address]}
	v.source.pending++
	b.pending = append(b.pending, v)
	return v, dropped
}

// dropLocked closes and removes the oldest connection of the busiest source.
func (b *backlog) dropLocked() *pendingConn {
	at := 0
	for i, v := range b.pending {
		if v.source.pending > b.pending[at].source.pending {
			at = i
		}
	}
	v := b.pending[at]
	b.deleteLocked(at)
	v.closeLocked()
	return v
}

func (v *pendingConn) closeLocked() {
	v.closed = true
	v.cancel()
	v.conn.Close()
}

func (b *backlog) deleteLocked(at int) {
	v := b.pending[at]
	v.source.pending--
	if v.source.pending == 0 {
		delete(b.sources, v.source.address)
	}
	b.pending = slices.Delete(b.pending, at, at+1)
}

// remove deletes v from the backlog and reports whether it is still open.
func (b *backlog) remove(v *pendingConn) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at := slices.Index(b.pending, v); at >= 0 {
		b.deleteLocked(at)
	}
	v.cancel()
	return !v.closed
}

// close closes all pending connections.
func (b *backlog) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, v := range b.pending {
		v.closeLocked()
	}
	b.pending = nil
	clear(b.sources)
}

// sourceOf returns the IPv4 address or IPv6 /64 prefix of addr. A single host
// often controls an entire /64.
func sourceOf(addr net.Addr) string {
	from, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return addr.String()
	}
	ip := from.Addr().Unmap().WithZone("")
	if ip.Is4() {
		return ip.String()
	}
	return netip.PrefixFrom(ip, 64).Masked().String()
}
