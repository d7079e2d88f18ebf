package seeds

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseAddress_Canonicalizes(t *testing.T) {
	for text, want := range map[string]string{
		"a.example:7400":              "a.example:7400",
		"A.Example.:07400":            "a.example:7400",
		"192.0.2.7:1":                 "192.0.2.7:1",
		"[::FFFF:192.0.2.7]:1":        "192.0.2.7:1",
		"[::ffff:c000:207]:1":         "192.0.2.7:1",
		"[0:0:0:0:0:0:0:1]:65535":     "[::1]:65535",
		"[fe80:0::1%eth0]:7400":       "[fe80::1%eth0]:7400",
		":7400":                       ":7400",
		"192.0.2.007:7400":            "192.0.2.007:7400", // a host name, not an IP address
		"app-0.app.prod.svc.local:80": "app-0.app.prod.svc.local:80",
	} {
		a, err := ParseAddress(text)
		require.NoError(t, err, text)
		require.Equal(t, want, a.String(), text)
	}
}
