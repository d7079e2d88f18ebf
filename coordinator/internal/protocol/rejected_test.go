package protocol

import (
	"crypto/x509"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/palisade-go/palisade/internal/netstream"
)

func TestShowsUnavailable(t *testing.T) {
	untrusted := func(cause error) error { return &netstream.RejectedError{Code: netstream.CodeCertificate, Err: cause} }
	for name, tc := range map[string]struct {
		want bool
		err  error
	}{
		"refused":                   {true, netstream.ErrRefused},
		"closed by a proxy":         {true, netstream.ErrHandshake},
		"reports an outage":         {true, OutageError{Problem: "no quorum"}},
		"full disk":                 {true, &netstream.RejectedError{ByPeer: true, Code: CodeFailed}},
		"peer's certificate is old": {true, untrusted(x509.CertificateInvalidError{Reason: x509.Expired})},
		"this process has stopped":  {false, &netstream.RejectedError{Code: CodeFailed}},
		"not dialed":                {false, nil},
		"timeout":                   {false, netstream.ErrUnreachable},
		"slow handshake":            {false, netstream.ErrHandshakeTimeout},
		"another CA":                {false, untrusted(x509.UnknownAuthorityError{})},
		"own certificate rejected":  {false, &netstream.RejectedError{ByPeer: true, Code: netstream.CodeCertificate}},
	} {
		assert.Equal(t, tc.want, ShowsUnavailable(tc.err), name)
	}
}
