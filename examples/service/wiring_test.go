package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestWiring_AtMost21Lines checks the claim in the README. It counts every line of wiring.go after
// the imports, except for blank lines and comments, and checks that no other file uses Palisade.
func TestWiring_AtMost21Lines(t *testing.T) {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	for _, name := range files {
		if name == "wiring.go" || strings.HasSuffix(name, "_test.go") {
			continue
		}
		source, err := os.ReadFile(name)
		require.NoError(t, err)
		require.NotContains(t, string(source), "github.com/palisade-go/", name)
	}

	source, err := os.ReadFile("wiring.go")
	require.NoError(t, err)
	_, code, found := strings.Cut(string(source), "\n)\n")
	require.True(t, found, "end of the imports")
	count := 0
	for line := range strings.Lines(code) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasPrefix(line, "//") {
			count++
		}
	}
	t.Logf("wiring.go has %d lines of code", count)
	require.LessOrEqual(t, count, 21)
}
