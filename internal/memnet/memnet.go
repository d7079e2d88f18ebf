// Package memnet is an in-memory network for tests. It provides net.Conns that behave like TCP
// connections, and injects faults below them. It works in a synctest bubble.
//
// Each process has a [Host], which is named by its address. A link is one direction between two
// hosts. Faults on a link combine, and last until they are healed, except for Stall:
//
//	Fault      Bytes on the link                       Dials
//	Partition  end with a reset                        from the link's source are refused
//	BlackHole  are held, as TCP would resend them      block, in both directions
//	Delay      arrive later, still in order            take a round trip
//	Limit      share the bandwidth                     unaffected
//	Drop       break their connection at random        unaffected
//	Stall      are lost, on the open connections only  unaffected
package memnet

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/palisade-go/palisade/internal/osutil"
)

// defaultBufferBytes is the default for SetBuffer.
const defaultBufferBytes = 256 << 10

// A Network connects hosts. It is safe for concurrent use.
type Network struct {
	mu          sync.Mutex // guards the state of the network and of its hosts and connections
	changed     *sync.Cond // wakes dials and listeners
	random      *rand.Rand
	bufferBytes int
	lookup      func(ctx context.Context, from, host string) ([]string, error)
	listeners   map[string]*listener
	conns       map[*conn]struct{} // the ends that have not been closed
	faults      map[link]faults
	isolated    map[string]bool
	stats       map[link]*Stats
	queues      map[link]*linkQueue // of the links that have had a Limit
}

// link is one direction between two hosts.
type link struct{ from, to string }

func (l link) reverse() link { return link{from: l.to, to: l.from} }

type faults struct {
	partitioned        bool
	blackHole          bool
	minDelay, maxDelay time.Duration
	bytesPerSecond     int     // zero means no limit
	drop               float64 // probability for each write
}

// Stats counts the writes on a link. A transport makes one write for each small frame, and for each
// empty frame.
type Stats struct {
	Sent    uint64 // writes
	Bytes   uint64 // in those writes
	Dropped uint64 // writes that BlackHole or Isolate held, or that Drop or Stall discarded
	Delayed uint64 // writes affected by Delay
	Dials   uint64 // connections established
	Resets  uint64 // connections broken by Partition or Drop
}

// New returns a network without faults. The seed determines the effects of Delay and Drop.
func New(seed int64) *Network {
	n := &Network{
		random:      rand.New(rand.NewPCG(uint64(seed), 0)),
		bufferBytes: defaultBufferBytes,
		listeners:   map[string]*listener{},
		conns:       map[*conn]struct{}{},
		faults:      map[link]faults{},
		isolated:    map[string]bool{},
		stats:       map[link]*Stats{},
		queues:      map[link]*linkQueue{},
	}
	n.changed = sync.NewCond(&n.mu)
	return n
}

// SetBuffer sets how many unread bytes a connection holds in each direction before Write blocks.
// The default is 256 KiB. Real sockets hold up to several megabytes.
func (n *Network) SetBuffer(bytes int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.bufferBytes = bytes
}

// SetLookup replaces the name server. from is the address of the host that asks. With the default,
// which nil restores, every name resolves to itself.
func (n *Network) SetLookup(lookup func(ctx context.Context, from, host string) ([]string, error)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lookup = lookup
}

// Partition acts like a firewall that rejects the connections that one host dials to another. It
// resets the open ones and refuses new ones. The connections that the other host dials still work.
func (n *Network) Partition(from, to string) {
	n.change(func() {
		n.setFaultsLocked(link{from, to}, func(f *faults) { f.partitioned = true })
		for c := range n.conns {
			if c.dialed == (link{from, to}) {
				c.resetLocked()
			}
		}
	})
}

// BlackHole holds all bytes in one direction until it is healed. They are lost if their sender
// closes the connection first.
func (n *Network) BlackHole(from, to string) {
	n.setFaults(link{from, to}, func(f *faults) { f.blackHole = true })
}

// Delay delays each later write in one direction by a uniformly random duration between shortest
// and longest.
func (n *Network) Delay(from, to string, shortest, longest time.Duration) {
	n.setFaults(link{from, to}, func(f *faults) {
		f.minDelay = max(shortest, 0)
		f.maxDelay = max(longest, f.minDelay)
	})
}

// Limit limits the bandwidth in one direction. The connections that have data to send share it
// equally.
func (n *Network) Limit(from, to string, bytesPerSecond int) {
	n.setFaults(link{from, to}, func(f *faults) { f.bytesPerSecond = bytesPerSecond })
}

// Drop makes each write in one direction reset its connection with the given probability.
func (n *Network) Drop(from, to string, probability float64) {
	n.setFaults(link{from, to}, func(f *faults) { f.drop = probability })
}

// Stall makes the open connections in one direction discard all later bytes, and the news that
// their writer has closed them. That is what a broken proxy does. New connections work, and healing
// does not repair the old ones.
func (n *Network) Stall(from, to string) {
	n.change(func() {
		for c := range n.conns {
			if c.out.link == (link{from, to}) {
				c.out.stalled = true
				c.out.changed.Broadcast() // a blocked write now succeeds
			}
		}
	})
}

// Isolate applies BlackHole in both directions between a host and all others, including later ones.
func (n *Network) Isolate(address string) {
	n.change(func() { n.isolated[address] = true })
}

// Rejoin reverses Isolate. Other faults remain.
func (n *Network) Rejoin(address string) {
	n.change(func() { delete(n.isolated, address) })
}

// Heal clears the faults in one direction. It does not reverse Isolate or speed up delayed bytes.
func (n *Network) Heal(from, to string) {
	n.setFaults(link{from, to}, func(f *faults) { *f = faults{} })
}

// HealAll clears the faults of all links, and reverses Isolate.
func (n *Network) HealAll() {
	n.change(func() {
		clear(n.faults)
		clear(n.isolated)
	})
}

// Stats returns the counters of one direction since New.
func (n *Network) Stats(from, to string) Stats {
	n.mu.Lock()
	defer n.mu.Unlock()
	return *n.statsLocked(link{from, to})
}

func (n *Network) statsLocked(l link) *Stats {
	if n.stats[l] == nil {
		n.stats[l] = &Stats{}
	}
	return n.stats[l]
}

func (n *Network) setFaults(l link, set func(*faults)) {
	n.change(func() { n.setFaultsLocked(l, set) })
}

func (n *Network) setFaultsLocked(l link, set func(*faults)) {
	f := n.faults[l]
	set(&f)
	n.faults[l] = f
}

// change calls fn with the lock held, and then lets connections and dials react to the new faults.
func (n *Network) change(fn func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	fn()
	for c := range n.conns {
		c.in.rescheduleLocked()
	}
	n.changed.Broadcast()
}

func (n *Network) blackHoledLocked(l link) bool {
	isolated := l.from != l.to && (n.isolated[l.from] || n.isolated[l.to])
	return isolated || n.faults[l].blackHole
}

// delayLocked draws the delay for one packet.
func (n *Network) delayLocked(l link) time.Duration {
	f := n.faults[l]
	if f.maxDelay == f.minDelay {
		return f.minDelay
	}
	return f.minDelay + time.Duration(n.random.Int64N(int64(f.maxDelay-f.minDelay)))
}

// A Host is one process's access to the network. It implements netstream.Network.
type Host struct {
	// WakeupDelay, if not nil, returns how long a goroutine waits for a processor after the network
	// has woken it. It delays each Dial, and each Read that had to wait for data. Set it before the
	// host is used. It must not block or call the Network.
	WakeupDelay func() time.Duration

	network *Network
	address string
	muted   bool
}

// Host returns a new host with the given address. If the host listens, the address must have the
// form host:port. Several hosts may have the same address, such as the successive starts of a node.
func (n *Network) Host(address string) *Host { return &Host{network: n, address: address} }

func (h *Host) wakeupDelay() time.Duration {
	if h.WakeupDelay == nil {
		return 0
	}
	return h.WakeupDelay()
}

// Mute discards all later writes of the host, which simulates a crash of a process whose goroutines
// are still running. Its peers still learn when it closes a connection.
func (h *Host) Mute() {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	h.muted = true
}

// LookupHost resolves a name; see [Network.SetLookup].
func (h *Host) LookupHost(ctx context.Context, name string) ([]string, error) {
	h.network.mu.Lock()
	lookup := h.network.lookup
	h.network.mu.Unlock()
	if lookup == nil {
		return []string{name}, nil
	}
	return lookup(ctx, h.address, name)
}

// Listen listens on the host's address. It ignores its argument, which on a real host may be a
// wildcard or an address behind NAT.
func (h *Host) Listen(context.Context, string) (net.Listener, error) {
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[h.address] != nil {
		return nil, opError("listen", h.address, osutil.ErrAddrInUse)
	}
	l := &listener{host: h}
	n.listeners[h.address] = l
	return l, nil
}

// Dial connects to the listener at address. It takes one round trip, and blocks while either
// direction is black-holed.
func (h *Host) Dial(ctx context.Context, address string) (net.Conn, error) {
	n := h.network
	forward := link{from: h.address, to: address}
	n.mu.Lock()
	roundTrip := n.delayLocked(forward) + n.delayLocked(forward.reverse())
	n.mu.Unlock()
	if delay := roundTrip + h.wakeupDelay(); delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}

	stop := context.AfterFunc(ctx, func() { n.change(func() {}) })
	defer stop()
	n.mu.Lock()
	defer n.mu.Unlock()
	for ctx.Err() == nil {
		l := n.listeners[address]
		blocked := n.blackHoledLocked(forward) || n.blackHoledLocked(forward.reverse())
		switch {
		case n.faults[forward].partitioned, !blocked && l == nil:
			return nil, opError("dial", address, osutil.ErrConnRefused)
		case blocked:
			n.changed.Wait()
		default:
			client, server := newConnsLocked(h, l.host)
			l.pending = append(l.pending, server)
			n.changed.Broadcast()
			return client, nil
		}
	}
	return nil, opError("dial", address, ctx.Err())
}

type listener struct {
	host    *Host
	pending []*conn
	closed  bool
}

func (l *listener) Accept() (net.Conn, error) {
	n := l.host.network
	n.mu.Lock()
	defer n.mu.Unlock()
	for len(l.pending) == 0 && !l.closed {
		n.changed.Wait()
	}
	if l.closed {
		return nil, opError("accept", l.host.address, net.ErrClosed)
	}
	c := l.pending[0]
	l.pending = l.pending[1:]
	return c, nil
}

func (l *listener) Close() error {
	n := l.host.network
	n.mu.Lock()
	defer n.mu.Unlock()
	if l.closed {
		return nil
	}
	l.closed = true
	delete(n.listeners, l.host.address)
	for _, c := range l.pending {
		c.closeLocked()
	}
	n.changed.Broadcast()
	return nil
}

func (l *listener) Addr() net.Addr { return addr(l.host.address) }

type addr string

func (addr) Network() string  { return "memory" }
func (a addr) String() string { return string(a) }

func opError(op, address string, err error) error {
	return &net.OpError{Op: op, Net: "memory", Addr: addr(address), Err: err}
}
