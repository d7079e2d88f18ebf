package transport_test

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

func TestTLS_Validate(t *testing.T) {
	files := transport.TLS{CAFile: "ca", CertFile: "cert", KeyFile: "key"}
	insecureWithFile, insecureWithSource, insecureWithMapper := transport.Insecure, transport.Insecure, transport.Insecure
	insecureWithSource.Source, insecureWithMapper.Mapper = transport.SourceFunc(nil), transport.MapperFunc(nil)
	insecureWithFile.CAFile = "ca"
	for _, c := range []struct {
		name     string
		tls      transport.TLS
		insecure bool
		wantErr  string
	}{
		{"zero value", transport.TLS{}, false, "TLS is not set: specify CAFile, CertFile and KeyFile, or Source, or use transport.Insecure"},
		{"insecure", transport.Insecure, true, ""},
		{"all files", files, false, ""},
		{"missing files", transport.TLS{CertFile: "cert"}, false, "TLS is missing CAFile and KeyFile"},
		{"insecure with files", insecureWithFile, false, "cannot be combined with Insecure"},
		{"insecure with Source", insecureWithSource, false, "cannot be combined with Insecure"},
		{"insecure with Mapper", insecureWithMapper, false, "cannot be combined with Insecure"},
		{"only Mapper", transport.TLS{Mapper: insecureWithMapper.Mapper}, false, "TLS is not set"},
		{"files and Source", transport.TLS{CAFile: "ca", Source: transport.Credentials{}}, false, "cannot be combined with Source"},
	} {
		t.Run(c.name, func(t *testing.T) {
			require.Equal(t, c.insecure, c.tls == transport.Insecure)
			err := c.tls.Validate()
			if c.wantErr == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.wantErr)
		})
	}
}

func TestCredentials_PrintingOmitsKey(t *testing.T) {
	c := transport.Credentials{Certificate: tls.Certificate{PrivateKey: struct{ D string }{"secret"}}}
	for _, cfg := range []transport.TLS{{Source: c}, {Source: &c}} {
		text, err := json.Marshal(cfg)
		require.NoError(t, err)
		require.NotContains(t, fmt.Sprintf("%s %v %+[2]v %#[2]v", text, cfg), "secret")
	}
}
