package netstream

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	// lookupTimeout is only a last resort. It must exceed the time that the system's resolver needs
	// to try each name server, which by default is 5 seconds for each of up to three, twice.
	lookupTimeout = time.Minute
	// maxHosts bounds the remembered lookups. Peers can advertise any name.
	maxHosts = 1024
)

// resolver looks up host names and remembers the last answer for each, so that a running cluster
// does not depend on DNS. It is safe for concurrent use.
//
// A lookup does not end with the dial that started it. Suppose that the first name server is
// silent, so that each lookup takes 5 seconds, and that a caller gives up after 3. If that canceled
// the lookup, every retry would start with the silent server again, and none would succeed.
type resolver struct {
	network Network
	spawn   func(func(context.Context)) bool // see Endpoint.spawn

	mu      sync.Mutex
	known   map[string][]string // the last answer, by host
	running map[string]*lookup  // by host
	sources map[string]string   // by host; see Stream.SetPeerHost
	failed  map[string]bool     // the hosts in sources for which a lookup has failed
}

// lookup is one call of Network.LookupHost. The other fields are set before done is closed.
type lookup struct {
	done      chan struct{}
	addresses []string
	err       error
}

func newResolver(network Network, spawn func(func(context.Context)) bool) *resolver {
	return &resolver{
		network: network,
		spawn:   spawn,
		known:   map[string][]string{},
		running: map[string]*lookup{},
		sources: map[string]string{},
		failed:  map[string]bool{},
	}
}

// resolve returns the addresses to try for host without waiting, if any, and a lookup
// that is in progress. For an IP address it returns that address, and no lookup. It does not block.
func (r *resolver) resolve(host string) (known []string, fresh *lookup) {
	if _, err := netip.ParseAddr(host); err == nil {
		return []string{host}, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if l := r.running[host]; l != nil {
		return r.addressesLocked(host), l
	}
	l := &lookup{done: make(chan struct{})}
	if r.spawn(func(ctx context.Context) { r.run(ctx, host, l) }) {
		r.running[host] = l
	} else {
		l.err = ErrClosed
		close(l.done)
	}
	return r.addressesLocked(host), l
}

// addressesLocked returns the last answer for host. If all lookups so far have failed, it returns
// the address of the peer's latest stream, if any.
func (r *resolver) addressesLocked(host string) []string {
	if r.known[host] == nil && r.failed[host] {
		return []string{r.sources[host]}
	}
	return r.known[host]
}

func (r *resolver) run(ctx context.Context, host string, l *lookup) {
	defer close(l.done)
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	l.addresses, l.err = r.network.LookupHost(ctx, host)
	if l.err == nil && len(l.addresses) == 0 {
		l.err = errors.New("lookup " + host + ": no addresses")
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.running, host)
	if l.err != nil && r.known[host] == nil && r.sources[host] != "" {
		// This is not stored as an answer, because the peer may reconnect from another address.
		r.failed[host] = true
		l.addresses, l.err = r.addressesLocked(host), nil
		return
	}
	if l.err != nil {
		// Keep the last answer even if the name does not exist. Some name servers say so while
		// they start, and the handshake detects an address that now belongs to another process.
		return
	}
	if r.known[host] == nil && len(r.known) == maxHosts {
		for other := range r.known {
			delete(r.known, other)
			break
		}
	}
	r.known[host] = l.addresses
}

// SetPeerHost records that host is the name of the peer, which has dialed this stream. If no lookup
// of host has ever succeeded, Dial then falls back to the IP address that the stream comes from.
//
// Suppose that a member restarts while DNS is down. The others remember its address and reach it.
// It remembers nothing, so it could not dial them, and would take no part until DNS is repaired.
// The fallback does not help if the stream comes through NAT or a proxy.
func (s *Stream) SetPeerHost(host string) {
	source, _, err := net.SplitHostPort(s.raw.RemoteAddr().String())
	r := s.endpoint.resolver
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil && (r.sources[host] != "" || len(r.sources) < maxHosts) {
		r.sources[host] = source
	}
}

// LookupHost returns the addresses of a host. If the host has been resolved before, it waits only
// briefly for a new answer, and otherwise returns the previous one. The caller must not modify the
// result.
func (e *Endpoint) LookupHost(ctx context.Context, host string) ([]string, error) {
	known, fresh := e.resolver.resolve(host)
	if fresh == nil {
		return known, nil
	}
	var giveUp <-chan time.Time
	if known != nil {
		giveUp = time.After(dialStagger)
	}
	select {
	case <-fresh.done:
		if fresh.err == nil || known == nil {
			return fresh.addresses, fresh.err
		}
	case <-giveUp:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return known, nil
}

// RefreshHost is like LookupHost, but waits for a new answer, for up to a minute. If there is none,
// it returns the error together with the previous answer.
func (e *Endpoint) RefreshHost(ctx context.Context, host string) ([]string, error) {
	known, fresh := e.resolver.resolve(host)
	if fresh == nil {
		return known, nil
	}
	select {
	case <-ctx.Done():
		return known, ctx.Err()
	case <-fresh.done:
	}
	if fresh.err != nil {
		return known, fresh.err
	}
	return fresh.addresses, nil
}
