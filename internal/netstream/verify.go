package netstream

import (
	"crypto/x509"
	"fmt"
	"reflect"
	"slices"
)

// Limits on the certificates that a peer presents.
const (
	// maxPresented includes the peer's own certificate.
	maxPresented = 10
	// maxUnusedBytes limits the memory of the certificates that do not lead to a root, such as
	// those that another CA has cross-signed. Anyone can add them to a copy of a member's chain,
	// and crypto/tls keeps them as long as the connection. A limit on their encoding would not do:
	// an empty URI has 2 bytes there, and over 150 when parsed.
	maxUnusedBytes = 24 << 10
)

// verify returns the chains from presented[0] to the roots.
func (c *credentials) verify(presented []*x509.Certificate, usage x509.ExtKeyUsage) ([][]*x509.Certificate, error) {
	if len(presented) > maxPresented {
		return nil, fmt.Errorf("chain of %d certificates exceeds limit %d", len(presented), maxPresented)
	}
	chains, err := presented[0].Verify(x509.VerifyOptions{Roots: c.roots, Intermediates: newPool(presented[1:]), KeyUsages: []x509.ExtKeyUsage{usage}})
	if err != nil {
		return nil, err
	}
	used := slices.Concat(chains...)
	unusedBytes := 0
	for _, cert := range presented {
		if !slices.ContainsFunc(used, cert.Equal) {
			unusedBytes += referencedBytes(reflect.ValueOf(cert))
		}
	}
	if unusedBytes > maxUnusedBytes {
		return nil, fmt.Errorf("certificates that do not lead to a trusted CA need more than %d bytes of memory", maxUnusedBytes)
	}
	return chains, nil
}

// referencedBytes estimates the memory that v refers to through exported fields, which must not
// form a cycle. Shared memory is counted once for each reference. It uses reflection because
// [x509.Certificate] has some twenty lists, and gains more with new versions of Go.
//
// It stops counting a list above maxUnusedBytes. Visiting thousands of names would take several
// times as long as the rest of the handshake.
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
		for _, field := range v.Fields() {
			if field.CanInterface() {
				total += referencedBytes(field)
			}
		}
	case reflect.Slice:
		element := v.Type().Elem()
		if element.Kind() == reflect.Uint8 {
			return v.Len() // not Cap: the slice is a part of the certificate's encoding, which is already counted
		}
		total = v.Cap() * int(element.Size())
		for i := 0; i < v.Len() && total <= maxUnusedBytes; i++ {
			total += referencedBytes(v.Index(i))
		}
	}
	return total
}
