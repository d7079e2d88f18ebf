package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/examples/internal/runner"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	if runner.IsChild() {
		main()
		return
	}
	testutil.UseMemoryTempDir()
	m.Run()
}

func TestClients(t *testing.T) {
	testutil.Integration(t)
	var out strings.Builder
	require.NoError(t, demo(t.Context(), io.MultiWriter(&out, t.Output())))
	require.Contains(t, out.String(), "client 2: acquired")
	require.Contains(t, out.String(), "19 clients still hold their leases")
	require.Contains(t, out.String(), "rejected:")
}
