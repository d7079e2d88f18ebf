package netstream

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

const (
	// recheckInterval is the time between the calls of an application's Mapper for an open stream.
	recheckInterval = 30 * time.Second

	// rootsGrace is how long a CA must be missing from the roots before its streams close.
	//
	// Suppose that a script rewrites the CA file in place, with one write for each CA, and this
	// process reads the file after the first. That is a valid file without the second CA. If
	// streams closed at once, the process would lose its peers because of a change that removes
	// nothing.
	rootsGrace = 10 * time.Second

	// replaceSpread is the longest random delay before a stream is replaced after the local
	// certificate has changed, and between the attempts to replace it.
	replaceSpread = 10 * time.Second
	// minReplacedLifetime is how long a new stream's certificates must last for it to be replaced
	// before they expire.
	minReplacedLifetime = 10 * time.Second
)

// streamTrust keeps an open TLS stream authenticated. Without it, a process that keeps its stream
// open would keep its rights after its certificate has expired, or after its CA was removed because
// a key had leaked.
//
// Its check may call application code. It therefore runs on a goroutine of its own, and cannot
// delay the stream's frames.
type streamTrust struct {
	stream      *Stream
	credentials *reloader

	checking    atomic.Bool // set while check runs; guards the next fields
	peer        *peerCertificate
	mapped      time.Time // when the Mapper was last asked about peer
	rootMissing time.Time // since when peer has had no chain to the roots, or zero
	replaceAt   time.Time // when to wake Stream.WaitExpiring, or zero
}

func newStreamTrust(s *Stream, peer *peerCertificate) *streamTrust {
	t := &streamTrust{stream: s, credentials: s.endpoint.credentials, peer: peer, mapped: time.Now()}
	// Suppose that the members share a certificate, and kept their streams until it expires. All
	// would close at that instant, although the members have had a new one for long. A dial takes
	// three round trips, so between regions the followers would miss heartbeats for more than an
	// election timeout.
	//
	// Only a handshake shows whether the peer has a new certificate. So a stream is replaced after
	// a half to three quarters of the time that is left. If the certificate is still the same, the
	// new stream does likewise. That takes about 15 dials in a year, of which at least one is in
	// the last minute.
	left := min(time.Until(peer.expires), time.Until(peer.local.expiry.Certificate))
	if left >= minReplacedLifetime {
		t.replaceWithin(left/2 + rand.N(left/4))
	}
	return t
}

// replaceWithin sets replaceAt to d from now, unless it is earlier.
func (t *streamTrust) replaceWithin(d time.Duration) {
	if t.replaceAt.IsZero() || d < time.Until(t.replaceAt) {
		t.replaceAt = time.Now().Add(d).Round(0) // certificates expire by the wall clock
	}
}

// startCheck starts check unless it is still running. It does not block.
func (t *streamTrust) startCheck() {
	if !t.checking.CompareAndSwap(false, true) {
		return
	}
	t.stream.endpoint.spawn(func(context.Context) {
		defer t.checking.Store(false)
		t.check(t.stream.ctx) // which also ends when the endpoint closes
	})
}

// check closes the stream if the peer's certificate is no longer acceptable.
func (t *streamTrust) check(ctx context.Context) {
	s := t.stream
	err := t.checkChain()
	if err == nil {
		t.checkReplacement()
		err = t.checkMapping(ctx)
	}
	if err != nil && ctx.Err() == nil {
		s.fail(s.broken(err))
		s.endpoint.warn("trust", "closed a stream whose certificate is no longer trusted", "peer", s.peer.String(), "address", s.raw.RemoteAddr().String(), "err", printable(err.Error()))
	}
}

// checkReplacement wakes Stream.WaitExpiring if that is due.
func (t *streamTrust) checkReplacement() {
	// After a rotation, the peer may stop trusting the old certificate or its CA, which this side
	// would not learn in advance.
	if !t.credentials.current.Load().sameChain(t.peer.local) {
		t.replaceWithin(rand.N(replaceSpread))
	}
	if t.replaceAt.IsZero() || time.Now().Before(t.replaceAt) {
		return
	}
	t.replaceAt = time.Now().Add(rand.N(replaceSpread))
	select {
	case t.stream.expiring <- struct{}{}:
	default:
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
		t.replaceWithin(0) // the peer may have a certificate from another CA by now
		return nil
	}
	return err
}

// checkMapping asks the application's Mapper about the peer's certificate again, if that is due.
func (t *streamTrust) checkMapping(ctx context.Context) error {
	if !hasCustomMapper(t.credentials.cfg) || time.Since(t.mapped) < recheckInterval {
		return nil
	}
	t.mapped = time.Now()
	certifies, err := t.credentials.identify(ctx, t.credentials.recheckCalls, t.peer.chains)
	if err != nil {
		// A deny list that is slow says nothing about the certificate. Closing the stream would
		// turn its outage into one of the cluster, because new handshakes fail too.
		s := t.stream
		s.endpoint.warn("mapper", "cannot check an open stream's certificate; keeping the stream", "peer", s.peer.String(), "address", s.raw.RemoteAddr().String(), "err", err)
		return nil
	}
	return certifies(t.stream.peer)
}
