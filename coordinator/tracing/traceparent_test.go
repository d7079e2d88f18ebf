package tracing

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/trace"

	"github.com/palisade-go/palisade/statemachine"
)

func TestTraceparent_RoundTrip(t *testing.T) {
	const text = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01" // from the W3C specification
	require.LessOrEqual(t, len(text), statemachine.MaxTraceBytes)
	c, ok := parseTraceparent(text)
	require.True(t, ok)
	require.True(t, c.IsRemote())
	require.True(t, c.IsSampled())
	require.Equal(t, text, formatTraceparent(trace.ContextWithSpanContext(context.Background(), c)))
	require.Empty(t, formatTraceparent(context.Background()))

	notSampled, ok := parseTraceparent(text[:len(text)-1] + "0")
	require.True(t, ok)
	require.False(t, notSampled.IsSampled())
}

func TestTraceparent_Invalid(t *testing.T) {
	for _, text := range []string{
		"", "-", "---", "text",
		"01-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",   // unknown version
		"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-x", // extra field
		"00-00000000000000000000000000000000-b7ad6b7169203331-01",
		"00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
		"00-0af7651916cd43dd8448eb211c80319-b7ad6b7169203331-01",
		"00-0af7651916cd43dd8448eb211c80319c-b7ad6b716920333-01",
		"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-",
		"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-0101",
		"00-0AF7651916CD43DD8448EB211C80319C-b7ad6b7169203331-01",
	} {
		_, ok := parseTraceparent(text)
		require.False(t, ok, text)
	}
}

func FuzzTraceparent(f *testing.F) {
	f.Add("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	f.Fuzz(func(t *testing.T, text string) {
		if c, ok := parseTraceparent(text); ok {
			again := formatTraceparent(trace.ContextWithSpanContext(t.Context(), c))
			require.Equal(t, strings.ToLower(text), again)
		}
	})
}
