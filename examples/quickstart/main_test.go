package main

import (
	"context"
	"log"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.UseMemoryTempDir()
	m.Run()
}

func TestQuickstart(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var out testutil.Buffer
	require.NoError(t, run(ctx, log.New(&out, "", 0), testutil.ReserveAddrs(t, 3)))
	t.Log(out.String())

	// match requires a pattern in the output and returns the numbers it captures.
	match := func(pattern string) (numbers []int) {
		t.Helper()
		m := regexp.MustCompile(pattern).FindStringSubmatch(out.String())
		require.NotNil(t, m, pattern)
		for _, s := range m[1:] {
			n, err := strconv.Atoi(s)
			require.NoError(t, err)
			numbers = append(numbers, n)
		}
		return numbers
	}

	require.IsIncreasing(t, match(`node 1 acquired report with token (\d+)
node 2 queued at position 1
node 3 queued at position 2
node 2 acquired report with token (\d+)
node 3 acquired report with token (\d+)`))

	require.NotEqual(t, match(`alice: balance 70 \(group (\d+)`), match(`bob: balance 130 \(group (\d+)`),
		"the transfer must span two groups")

	require.IsIncreasing(t, match(`node 1 acquired document with token (\d+), then stalled
lease expired; node 2 acquired document with token (\d+)
node 1 resumed; write rejected: .*
document: written by node 2`))
}
