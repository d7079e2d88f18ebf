package transport_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

func TestIdentity_URI(t *testing.T) {
	for want, id := range map[string]transport.Identity{
		"palisade://billing/member":        {Cluster: "billing", Member: true},
		"palisade://billing/client/worker": {Cluster: "billing", Client: "worker"},
		"palisade://billing/admin/worker":  {Cluster: "billing", Client: "worker", Admin: true},
		"palisade://Billing-2_eu/member":   {Cluster: "Billing-2_eu", Node: 3},
		"palisade://a.b/member":            {Cluster: "a.b", Node: 3},
		"palisade://7/member":              {Cluster: "7", Node: 3},
	} {
		uri, err := id.URI()
		require.NoError(t, err)
		require.Equal(t, want, uri)
	}

	invalid := []transport.Identity{{Cluster: "billing"}, {Cluster: "billing", Node: 1, Admin: true}}
	for _, name := range []string{"", ".", "a..b", "a.", "two words", "a/b", "a@b", "a:1", "ü", "a%20", strings.Repeat("x", 65)} {
		invalid = append(invalid, transport.Identity{Cluster: name, Node: 3}, transport.Identity{Cluster: "billing", Client: name})
	}
	for _, id := range invalid {
		_, err := id.URI()
		require.ErrorIs(t, err, transport.ErrInvalid, "%#v", id)
	}
}

// Certificates outlive releases, and other tools issue them with these URIs.
func TestGolden_CertificateURIs(t *testing.T) {
	var text strings.Builder
	for _, id := range []transport.Identity{
		{Cluster: "billing", Member: true},
		{Cluster: "billing", Client: "worker"},
		{Cluster: "billing", Client: "alice", Admin: true},
	} {
		uri, err := id.URI()
		require.NoError(t, err)
		fmt.Fprintln(&text, uri)
	}
	testutil.Golden(t, "certificate-uris.txt", text.String())
}
