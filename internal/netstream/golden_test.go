package netstream

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestGolden_Connection(t *testing.T) {
	var text strings.Builder
	fmt.Fprintln(&text, "ALPN and preface:", protocolName)
	for _, frame := range []struct {
		name    string
		typ     frameType
		message any
	}{
		{"hello", frameHello, hello{"cluster", 2, "client", true, 5, "service", []byte("data")}},
		{"rejection", frameRejection, rejection{CodeProtocol, "reason"}},
	} {
		payload, err := cbor.Marshal(frame.message)
		require.NoError(t, err)
		fmt.Fprintf(&text, "%s: %x\n", frame.name, appendFrame(nil, frame.typ, payload))
	}
	fmt.Fprintf(&text, "data: %x\n", appendFrame(nil, frameData, []byte("data")))
	fmt.Fprintf(&text, "empty: %x\n", appendFrame(nil, frameEmpty, nil))
	testutil.Golden(t, "connection-v1.txt", text.String())
}

func TestHandshake_IgnoresUnknownFields(t *testing.T) {
	payload, err := cbor.Marshal(map[int]any{1: "billing", 2: 3, 5: 2, 99: "from a later version"})
	require.NoError(t, err)
	got, err := parseHello(payload)
	require.NoError(t, err)
	require.Equal(t, hello{Cluster: "billing", Node: 3, Version: 2}, got)
}
