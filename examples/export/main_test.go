package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/examples/runner"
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

func TestExport(t *testing.T) {
	testutil.Integration(t)
	var out strings.Builder
	require.NoError(t, demo(t.Context(), io.MultiWriter(&out, t.Output())))
	require.Subset(t, strings.Split(out.String(), "\n"), []string{
		"node 1: page 1: 100 orders, replayed=false",
		"node 1: page 2: 100 orders, replayed=false",
		"node 2: page 1: 100 orders, replayed=true",
		"node 2: page 2: 100 orders, replayed=true",
		"node 2: page 3: 51 orders, replayed=false",
		"node 1: rejected: stale token",
		"exported 251 orders in 3 pages with 3 writes",
	})
}
