package main

import (
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.UseMemoryTempDir()
	m.Run()
}

func TestMembership(t *testing.T) {
	testutil.Integration(t)
	var out strings.Builder
	require.NoError(t, run(t.Context(), io.MultiWriter(&out, t.Output())))
	require.Equal(t, []string{
		"voters: [1 2 3], lock held: true",
		"voters: [1 2 3 4 5], lock held: true",
		"voters: [1 2 3 4 5], lock held: true",
		"voters: [3 4 5], lock held: true",
	}, regexp.MustCompile(`voters: .*`).FindAllString(out.String(), -1))
}
