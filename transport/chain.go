package transport

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"reflect"
	"slices"
)

// Limits on the certificates that a peer presents.
const (
	// maxPresented includes the peer's own certificate.
	maxPresented = 10
	// maxInvalidSignatures leaves room for certificates from other CAs that have the name of a
	// trusted one, as they do during a rotation.
	maxInvalidSignatures = 4
	// maxUnusedBytes limits the memory of the certificates that do not lead to a root, such as those
	// that another CA has cross-signed. Anyone can add them to a copy of a member's chain, and
	// crypto/tls keeps them as long as the connection. A limit on their encoding would not do: an empty
	// URI has 2 bytes there, and over 150 when parsed.
	maxUnusedBytes = 24 << 10
)

// trustedIntermediates returns the certificates in presented[1:] that have a path of valid
// signatures from one of roots. It fails if presented[0] has none. checkSignature is
// [x509.Certificate.CheckSignatureFrom], except in tests.
//
// It only bounds the work of [x509.Certificate.Verify], which must still be called. Verify starts at
// the peer's certificate, and checks up to 100 signatures with the keys of the presented issuers. A
// attacker chooses those keys, and picks the slowest, so that one handshake takes hundreds of
// milliseconds. trustedIntermediates starts at the roots instead, and uses a key only after a trusted
// CA has signed it. An attacker can thus cause only the checks of chains that it has copied, and
// maxInvalidSignatures more.
func trustedIntermediates(presented, roots []*x509.Certificate, checkSignature func(cert, issuer *x509.Certificate) error) ([]*x509.Certificate, error) {
	if len(presented) > maxPresented {
		return nil, fmt.Errorf("chain of %d certificates exceeds limit %d", len(presented), maxPresented)
	}
	if len(presented) == 1 {
		return nil, nil // Verify has no keys but those of the roots
	}
	leaf := presented[0]
	search := chainSearch{untrusted: slices.Clone(presented)}
	for _, root := range roots {
		search.trust(root)
	}
	var intermediates []*x509.Certificate
	var failures []error
	for len(failures) < maxInvalidSignatures {
		next, ok := search.next()
		if !ok {
			break
		}
		if err := checkSignature(next.cert, next.issuer); err != nil {
			failures = append(failures, err)
			continue
		}
		search.trust(next.cert)
		if next.cert != leaf {
			intermediates = append(intermediates, next.cert)
		}
	}

	if slices.Contains(search.untrusted, leaf) {
		var err error = x509.UnknownAuthorityError{Cert: leaf}
		if len(failures) > 0 {
			err = fmt.Errorf("%w (possibly because of %q)", err, failures[0])
		}
		return nil, err
	}
	unusedBytes := 0
	for _, cert := range search.untrusted {
		unusedBytes += referencedBytes(reflect.ValueOf(cert))
	}
	if unusedBytes > maxUnusedBytes {
		return nil, fmt.Errorf("certificates that do not lead to a trusted CA need more than %d bytes of memory", maxUnusedBytes)
	}
	return intermediates, nil
}

// referencedBytes estimates the memory that v refers to through exported fields, which must not form
// a cycle. Shared memory is counted once for each reference. It uses reflection because
// [x509.Certificate] has some twenty lists, and gains more with new versions of Go.
//
// It stops counting a list above maxUnusedBytes. Visiting thousands of names would take several times
// as long as the rest of the handshake.
func referencedBytes(v reflect.Value) int {
	total := 0
	switch v.Kind() {
	case reflect.String:
		total = v.Len()
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			total = int(v.Elem().Type().Size()) + referencedBytes(v.Elem())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Field(i); field.CanInterface() {
				total += referencedBytes(field)
			}
		}
	case reflect.Slice:
		element := v.Type().Elem()
		if element.Kind() == reflect.Uint8 {
			return v.Len() // a part of the encoding, whose capacity extends to the end of that
		}
		total = v.Cap() * int(element.Size())
		for i := 0; i < v.Len() && total <= maxUnusedBytes; i++ {
			total += referencedBytes(v.Index(i))
		}
	}
	return total
}

// chainSearch is the state of trustedIntermediates.
type chainSearch struct {
	untrusted  []*x509.Certificate
	candidates []issuance // not yet checked
}

// issuance is a certificate, and a trusted one that has the name of its issuer.
type issuance struct{ cert, issuer *x509.Certificate }

// trust records that issuer is a root or has a path from one.
func (s *chainSearch) trust(issuer *x509.Certificate) {
	// Copies are compared without their signatures, because anyone can derive a second valid ECDSA
	// signature from the first.
	isCopy := func(cert *x509.Certificate) bool {
		return bytes.Equal(cert.RawTBSCertificate, issuer.RawTBSCertificate)
	}
	s.untrusted = slices.DeleteFunc(s.untrusted, isCopy)
	s.candidates = slices.DeleteFunc(s.candidates, func(c issuance) bool { return isCopy(c.cert) })
	for _, cert := range s.untrusted {
		if bytes.Equal(cert.RawIssuer, issuer.RawSubject) {
			s.candidates = append(s.candidates, issuance{cert, issuer})
		}
	}
}

// next removes and returns a candidate. It prefers those whose key IDs match, so that many roots
// with one name do not use up maxInvalidSignatures.
func (s *chainSearch) next() (issuance, bool) {
	if len(s.candidates) == 0 {
		return issuance{}, false
	}
	matching := slices.IndexFunc(s.candidates, func(c issuance) bool {
		return bytes.Equal(c.cert.AuthorityKeyId, c.issuer.SubjectKeyId)
	})
	at := max(matching, 0)
	next := s.candidates[at]
	s.candidates = slices.Delete(s.candidates, at, at+1)
	return next, true
}
