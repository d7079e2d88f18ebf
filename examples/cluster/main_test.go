package main

import (
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/examples/internal/runner"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) {
	if runner.IsChild() {
		main()
		return
	}
	testutil.UseMemoryTempDir()
	m.Run()
}

func TestCluster(t *testing.T) {
	testutil.Integration(t)
	var out strings.Builder
	require.NoError(t, demo(t.Context(), io.MultiWriter(&out, t.Output())))

	var tokens []uint64
	for _, m := range regexp.MustCompile(`acquired with token (\d+)`).FindAllStringSubmatch(out.String(), -1) {
		tok, err := token.Parse(m[1])
		require.NoError(t, err)
		tokens = append(tokens, uint64(tok))
	}
	require.Len(t, tokens, 4)
	require.IsIncreasing(t, tokens)
	require.Contains(t, out.String(), "node 2: rejected")
	require.Contains(t, out.String(), `node 1: read "final version"`)
}
