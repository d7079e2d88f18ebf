package netstream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/transport"
)

// dialStagger is the delay between parallel attempts on a host's addresses, as in
// Happy Eyeballs (RFC 8305).
const dialStagger = 250 * time.Millisecond

// Dial opens a stream to a service of the member at address, which has the form host:port. The
// member's handler receives service and data, which together may have about 3 KiB, and Dial returns
// its reply. Neither side knows the other's version before that, so the encodings of data and reply
// must suit adjacent versions. The caller must close the stream.
//
// Dial tries the host's addresses in parallel with staggered starts, and returns the first stream
// to complete the handshake. More than one handler may thus see the request. Dial looks up the host
// every time, but starts with the addresses from the last lookup. Only the first dial of a host
// waits for DNS, and one that is rejected waits 250 milliseconds for a new address.
//
// Each attempt takes three round trips, or two without TLS, and is limited to 5 seconds. The
// lookup has its own limit, so the caller needs none. ctx does not affect the returned stream.
//
// A rejection by either side is a [*RejectedError]. Other errors wrap [ErrUnreachable],
// [ErrRefused], [transport.ErrInvalid], [ErrClosed] or ctx.Err().
func (e *Endpoint) Dial(ctx context.Context, address, service string, data []byte) (_ *Stream, reply []byte, _ error) {
	host, port, err := net.SplitHostPort(address)
	if err == nil && (host == "" || port == "") {
		err = errors.New("missing host or port")
	}
	if err != nil {
		return nil, nil, fmt.Errorf("%w: dial %q: %w", transport.ErrInvalid, address, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(e.ctx, cancel)
	defer stop()

	d := &dial{endpoint: e, address: address, port: port, service: service, data: data, results: make(chan dialResult)}
	result, ok := d.run(ctx, host)
	if !ok {
		return nil, nil, d.failure(ctx)
	}
	return result.stream, result.reply, nil
}

// dial is the state of one call of Dial.
type dial struct {
	endpoint *Endpoint
	address  string
	port     string
	service  string
	data     []byte

	results  chan dialResult
	failures []error
}

// dialResult is the result of an attempt on one of the host's addresses.
type dialResult struct {
	stream *Stream
	reply  []byte
	err    error
}

// run returns the first successful attempt, or false if there is none.
//
// It does not wait for the lookup if all known addresses have failed. A refused dial is how members
// learn that their leader has exited, and a silent name server must not delay that. The next dial
// has the lookup's result. A rejection is different: the address may now belong to another cluster,
// and callers may take the error as final. So run then waits for the lookup, for dialStagger.
func (d *dial) run(ctx context.Context, host string) (dialResult, bool) {
	known, fresh := d.endpoint.resolver.resolve(host)
	hosts := slices.Clone(known)
	var resolved <-chan struct{}
	if fresh != nil {
		resolved = fresh.done
	}
	stagger := time.NewTimer(dialStagger)
	defer stagger.Stop()
	var giveUp <-chan time.Time // non-nil while a rejection waits for the lookup
	started := 0
	running := 0
	mayStart := true
	for ctx.Err() == nil {
		if mayStart && started < len(hosts) {
			if !d.start(ctx, net.JoinHostPort(hosts[started], d.port)) {
				break
			}
			started++
			running++
			mayStart = false
			stagger.Reset(dialStagger)
		}
		needsLookup := resolved != nil && (len(hosts) == 0 || giveUp != nil)
		if running == 0 && !needsLookup {
			break
		}
		select {
		case result := <-d.results:
			if result.err == nil {
				return result, true
			}
			d.failures = append(d.failures, result.err)
			running--
			mayStart = true
			if errors.Is(result.err, ErrRejected) {
				giveUp = time.After(dialStagger)
			}
		case <-giveUp:
			giveUp = nil
		case <-stagger.C:
			mayStart = true
		case <-resolved:
			resolved = nil
			if fresh.err != nil {
				d.failures = append(d.failures, fmt.Errorf("%v", fresh.err)) // a refusal by a name server is not ErrRefused
				continue
			}
			// Replace the addresses that have not been tried.
			hosts = hosts[:started]
			for _, host := range fresh.addresses {
				if !slices.Contains(hosts, host) {
					hosts = append(hosts, host)
				}
			}
		case <-ctx.Done():
		}
	}
	return dialResult{}, false
}

// start begins an attempt. It returns false if the endpoint is closed.
func (d *dial) start(ctx context.Context, target string) bool {
	return d.endpoint.spawn(func(context.Context) {
		var result dialResult
		result.stream, result.reply, result.err = d.attempt(ctx, target)
		select {
		case d.results <- result:
		case <-ctx.Done(): // another attempt won, or the dial was canceled
			if result.err == nil {
				result.stream.Close()
			}
		}
	})
}

// attempt connects to one address and runs the handshake.
func (d *dial) attempt(ctx context.Context, target string) (*Stream, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, d.endpoint.Extend(handshakeTimeout))
	defer cancel()
	raw, err := d.endpoint.network.Dial(ctx, target)
	if err != nil {
		return nil, nil, err
	}
	h := &handshake{endpoint: d.endpoint, raw: raw, conn: raw, address: d.address}
	h.deadline, _ = ctx.Deadline()
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() }) // interrupts any blocked I/O
	reply, err := h.request(ctx, d.service, d.data)
	if err != nil {
		h.lingerClose()
	}
	inTime := stop()
	var rejected *RejectedError
	switch {
	case errors.As(err, &rejected):
		return nil, nil, rejected
	case !inTime, errors.Is(err, context.DeadlineExceeded): // raw is closed, even if the handshake succeeded
		return nil, nil, fmt.Errorf("%s: %w", target, errHandshakeTimedOut)
	case err != nil:
		return nil, nil, fmt.Errorf("%s: %w: %w", target, errHandshakeFailed, err)
	}
	return newStream(h), reply, nil
}

var (
	errHandshakeTimedOut = errors.New("handshake timed out")
	errHandshakeFailed   = errors.New("handshake failed")
)

// failure selects the error for a failed dial. In order of precedence, it is ErrClosed, the
// context's error, a rejection, ErrRefused, ErrHandshakeTimeout, ErrHandshake or ErrUnreachable.
func (d *dial) failure(ctx context.Context) error {
	switch {
	case d.endpoint.ctx.Err() != nil:
		return fmt.Errorf("%w: dial %s", ErrClosed, d.address)
	case ctx.Err() != nil:
		return fmt.Errorf("transport: dial %s: %w", d.address, ctx.Err())
	}
	var texts []string
	class := ErrUnreachable
	for _, err := range d.failures {
		if rejected, ok := errors.AsType[*RejectedError](err); ok {
			return rejected
		}
		if errors.Is(err, osutil.ErrConnRefused) {
			class = ErrRefused
		}
		if errors.Is(err, errHandshakeTimedOut) && !errors.Is(class, ErrRefused) {
			class = ErrHandshakeTimeout
		}
		if errors.Is(err, errHandshakeFailed) && !errors.Is(class, ErrRefused) && !errors.Is(class, ErrHandshake) {
			class = ErrHandshake
		}
		texts = append(texts, err.Error())
	}
	return fmt.Errorf("%w: %s", class, strings.Join(texts, "; "))
}
