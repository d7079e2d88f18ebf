package protocol

import (
	"crypto/x509"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/palisade-go/palisade/transport"
)

func TestShowsUnavailable(t *testing.T) {
	untrusted := func(cause error) error { return &transport.RejectedError{Code: transport.CodeCertificate, Err: cause} }
	for name, tc := range map[string]struct {
		want bool
		err  error
	}{
		"refused":                   {true, transport.ErrRefused},
		"closed by a proxy":         {true, transport.ErrHandshake},
		"reports an outage":         {true, OutageError("no quorum")},
		"full disk":                 {true, &transport.RejectedError{ByPeer: true, Code: CodeFailed}},
		"peer's certificate is old": {true, untrusted(x509.CertificateInvalidError{Reason: x509.Expired})},
		"not dialed":                {false, nil},
		"timeout":                   {false, transport.ErrUnreachable},
		"slow handshake":            {false, transport.ErrHandshakeTimeout},
		"another CA":                {false, untrusted(x509.UnknownAuthorityError{})},
		"own certificate rejected":  {false, &transport.RejectedError{ByPeer: true, Code: transport.CodeCertificate}},
	} {
		assert.Equal(t, tc.want, ShowsUnavailable(tc.err), name)
	}
}
