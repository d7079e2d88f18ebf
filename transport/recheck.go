package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

const (
	// recheckInterval is the time between the calls of an application's Mapper for an open stream,
	// and between the attempts to sign or accept a renewal.
	recheckInterval = 30 * time.Second

	// rootsGrace is how long a CA must be missing from the roots before its streams close.
	//
	// Suppose that a script rewrites the CA file in place, with one write for each CA, and this
	// process reads the file after the first. That is a valid file without the second CA. If streams
	// closed at once, the process would lose its peers because of a change that removes nothing.
	rootsGrace = 10 * time.Second
)

// streamTrust keeps an open TLS stream authenticated. Without it, a process that keeps its stream
// open would keep its rights after its certificate has expired, or after its CA was removed because
// a key had leaked.
//
// Its two checks may call application code or wait for the network. Each therefore runs on a
// goroutine of its own, and can delay neither the stream's frames nor the other check. In
// particular, a peer cannot postpone the check of its certificate by not reading a renewal.
type streamTrust struct {
	stream      *Stream
	credentials *reloader
	dialer      bool // this side has dialed

	// received is the payload of the peer's latest renewal, until checkPeer accepts it. Receive only
	// stores it, so a peer that sends many causes no more work than one in each checkInterval.
	received atomic.Pointer[[]byte]

	checkingPeer atomic.Bool      // set while checkPeer runs; guards the next fields
	peer         *peerCertificate // from the handshake or the last accepted renewal
	mapped       time.Time        // when the Mapper was last asked about peer
	rootMissing  time.Time        // since when peer has had no chain to the roots, or zero
	tried        *[]byte          // the last renewal that was not accepted
	triedAt      time.Time

	checkingLocal atomic.Bool  // set while checkLocal runs; guards the next fields
	presented     *credentials // the local certificate that the peer has last been sent
	signFailed    time.Time    // when a renewal last could not be signed
}

func newStreamTrust(s *Stream, peer *peerCertificate) *streamTrust {
	return &streamTrust{
		stream:      s,
		credentials: s.endpoint.credentials,
		dialer:      peer.usage == x509.ExtKeyUsageServerAuth,
		peer:        peer,
		mapped:      time.Now(),
		presented:   peer.local,
	}
}

// startChecks starts each check unless it is still running. It does not block.
func (t *streamTrust) startChecks() {
	t.start(&t.checkingPeer, t.checkPeer)
	t.start(&t.checkingLocal, t.checkLocal)
}

func (t *streamTrust) start(running *atomic.Bool, check func(context.Context)) {
	if !running.CompareAndSwap(false, true) {
		return
	}
	t.stream.endpoint.spawn(func(context.Context) {
		defer running.Store(false)
		check(t.stream.ctx) // which also ends when the endpoint closes
	})
}

// checkPeer switches to the peer's renewed certificate if it is acceptable, and closes the stream
// if the peer has no acceptable certificate.
//
// A renewal that is not acceptable is kept and tried again. The peer may have been given a
// certificate from a new CA shortly before this process loads that CA.
func (t *streamTrust) checkPeer(ctx context.Context) {
	s := t.stream
	err := t.checkChain()
	if err == nil {
		err = t.checkMapping(ctx)
	}
	payload := t.received.Load()
	due := err != nil || payload != t.tried || time.Since(t.triedAt) >= recheckInterval
	if payload != nil && due {
		renewalErr := t.acceptRenewal(ctx, payload)
		if renewalErr == nil || ctx.Err() != nil {
			return
		}
		s.endpoint.warn("renewal", "cannot accept a peer's new certificate", "peer", s.peer.String(), "err", printable(renewalErr.Error()))
	}
	if err != nil && ctx.Err() == nil {
		s.fail(s.broken(err))
		s.endpoint.warn("trust", "closed a stream whose certificate is no longer trusted", "peer", s.peer.String(), "err", printable(err.Error()))
	}
}

// checkChain verifies the peer's chain again, if the result could have changed.
func (t *streamTrust) checkChain() error {
	checked := *t.credentials.checked.Load() // first, so that c is at least as recent
	c := t.credentials.current.Load()
	if time.Now().After(t.peer.expires) {
		return t.peer.verify(c)
	}
	if c.roots == t.peer.roots || c.roots.Equal(t.peer.roots) {
		t.peer.roots = c.roots // the next comparison is cheap
		t.rootMissing = time.Time{}
		return nil
	}
	inGrace := !t.rootMissing.IsZero() && checked.Sub(t.rootMissing) < rootsGrace
	if inGrace {
		return nil
	}
	err := t.peer.verify(c)
	switch {
	case err == nil:
		t.rootMissing = time.Time{}
	case t.rootMissing.IsZero():
		t.rootMissing = time.Now()
		return nil
	}
	return err
}

// checkMapping asks the application's Mapper about the peer's certificate again, if that is due.
func (t *streamTrust) checkMapping(ctx context.Context) error {
	if !t.credentials.cfg.hasCustomMapper() || time.Since(t.mapped) < recheckInterval {
		return nil
	}
	t.mapped = time.Now()
	err := t.checkIdentity(ctx, t.peer)
	if errors.Is(err, errAuthUnavailable) {
		// A deny list that is slow says nothing about the certificate. Closing the stream would
		// turn its outage into one of the cluster, because new handshakes fail too.
		s := t.stream
		s.endpoint.warn("mapper", "cannot check an open stream's certificate; keeping the stream", "peer", s.peer.String(), "err", err)
		return nil
	}
	return err
}

// checkIdentity checks that a verified certificate names the stream's peer. The error wraps
// errAuthUnavailable if the Mapper has timed out.
func (t *streamTrust) checkIdentity(ctx context.Context, p *peerCertificate) error {
	certifies, err := t.credentials.identify(ctx, t.credentials.streamCalls.mapper, p.chains)
	if err != nil {
		return fmt.Errorf("%w: %w", errAuthUnavailable, err)
	}
	return certifies(t.stream.peer)
}

// acceptRenewal makes a renewed certificate the peer's, if it passes the checks of a handshake.
func (t *streamTrust) acceptRenewal(ctx context.Context, payload *[]byte) error {
	t.tried = payload
	t.triedAt = time.Now()
	r, presented, err := parseRenewal(*payload)
	if err != nil {
		return err
	}
	next := &peerCertificate{presented: presented, usage: t.peer.usage}
	if err := next.verify(t.credentials.current.Load()); err != nil {
		return err
	}
	// The key is used only now that a CA has certified it, because its size determines the cost.
	if err := r.checkSignature(t.conn(), !t.dialer, presented[0]); err != nil {
		return err
	}
	if err := t.checkIdentity(ctx, next); err != nil {
		return err
	}
	next.dropUnused()
	t.peer = next
	t.mapped = time.Now()
	t.rootMissing = time.Time{}
	t.tried = nil
	t.received.CompareAndSwap(payload, nil)
	return nil
}

// checkLocal sends a renewal if the local certificate has changed.
func (t *streamTrust) checkLocal(ctx context.Context) {
	s := t.stream
	c := t.credentials.current.Load()
	if c.sameChain(t.presented) || time.Since(t.signFailed) < recheckInterval {
		return
	}
	key := t.credentials.signer(ctx, t.credentials.streamCalls.signer, c)
	payload, err := signRenewal(t.conn(), t.dialer, c.pair.Certificate, key)
	if err != nil {
		t.signFailed = time.Now()
		if ctx.Err() == nil {
			s.endpoint.warn("sign", "cannot present the new certificate on an open stream", "peer", s.peer.String(), "err", err)
		}
		return
	}
	t.presented = c
	s.sending <- struct{}{}
	defer func() { <-s.sending }()
	_ = s.sendLocked(frameRenewal, payload) // Send and Receive report a failure
}

func (t *streamTrust) conn() *tls.Conn {
	if server, ok := t.stream.conn.(serverConn); ok {
		return server.Conn
	}
	return t.stream.conn.(*tls.Conn)
}
