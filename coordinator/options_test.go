package coordinator

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func TestPackMetadata_RoundTrip(t *testing.T) {
	const limit = statemachine.MaxMetadataBytes
	for _, metadata := range []string{
		"", "text", "\x00", "\x00\x00", "\x00\x05text", "\x00\xff", strings.Repeat("m", limit),
		"\x00" + strings.Repeat("m", limit-traceHeaderBytes-1),
	} {
		require.LessOrEqual(t, len(metadata), maxMetadata(metadata))
		for _, trace := range []string{"", "t", "\x00", strings.Repeat("t", maxTraceBytes)} {
			packed := packMetadata(trace, metadata)
			require.LessOrEqual(t, len(packed), limit)
			gotTrace, gotMetadata := unpackMetadata(packed)
			require.Equal(t, metadata, gotMetadata)
			if traceHeaderBytes+len(trace)+len(metadata) > limit {
				trace = "" // dropped to make room for the metadata
			}
			require.Equal(t, trace, gotTrace)
		}
	}
	require.Equal(t, "text", packMetadata("", "text"))
	require.Equal(t, "text", packMetadata(strings.Repeat("t", maxTraceBytes+1), "text"))
	require.Equal(t, limit, maxMetadata(strings.Repeat("m", limit)))
	require.Equal(t, limit-traceHeaderBytes, maxMetadata("\x00"))
}

func TestUnpackMetadata_MalformedPrefix(t *testing.T) {
	for _, stored := range []string{"", "text", "\x00", "\x00\x01", "\x00\x05text"} {
		trace, metadata := unpackMetadata(stored)
		require.Empty(t, trace)
		require.Equal(t, stored, metadata)
	}
}
