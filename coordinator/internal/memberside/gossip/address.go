package gossip

import (
	"net"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
)

// addressSource says how a node has learned its own address. A higher value is more likely to work
// for others.
type addressSource int

const (
	loopbackAddress   addressSource = iota + 1 // many hosts resolve their own name to one
	localAddress                               // of a stream to another process
	reachedAddress                             // the address of a seed at which the node has reached itself
	configuredAddress                          // never replaced
)

// An Address is the address that a process advertises. It is safe for concurrent use.
type Address struct {
	port    string
	changed wait.Signal

	mu      sync.Mutex
	address string
	source  addressSource
}

// NewAddress returns the address of a process that listens at listen. If configured is empty, the
// Gate learns the address from its streams.
func NewAddress(configured, listen string) *Address {
	a := &Address{address: configured}
	_, a.port, _ = net.SplitHostPort(listen) // validated by Open
	if configured != "" {
		a.source = configuredAddress
	}
	return a
}

// String returns the address as host:port, or "" if it is not known yet.
func (a *Address) String() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.address
}

// Changed returns a channel that is closed when the address is next set.
func (a *Address) Changed() <-chan struct{} { return a.changed.Next() }

// offer sets the address if it has a better source than the present one, and reports whether it
// did.
func (a *Address) offer(address string, source addressSource) bool {
	if host, _, _ := net.SplitHostPort(address); net.ParseIP(host).IsLoopback() {
		source = loopbackAddress
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if source <= a.source {
		return false
	}
	a.address = address
	a.source = source
	a.changed.Broadcast()
	return true
}

// observeStream learns this node's address from a stream. It must precede the first message, which
// has that address.
func (g *Gate) observeStream(stream *netstream.Stream) {
	host, _, err := net.SplitHostPort(stream.LocalAddr().String())
	if err == nil && g.cfg.Address.offer(net.JoinHostPort(host, g.cfg.Address.port), localAddress) {
		g.cfg.OnChange()
	}
}
