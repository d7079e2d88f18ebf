package process

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestDelaySyncs_AppliesToChildren(t *testing.T) {
	testutil.Integration(t)
	const (
		delay    = 500 * time.Millisecond
		aloneEnv = "PALISADE_BENCH_TEST_ALONE"
	)
	if os.Getenv(aloneEnv) == "" { // the other tests must not be delayed
		cmd := exec.Command(os.Args[0], "-test.run", t.Name())
		cmd.Env = append(os.Environ(), aloneEnv+"=1")
		output, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return
	}
	require.NoError(t, DelaySyncs(delay))
	for _, args := range [][]string{{t.TempDir()}, {"--data", t.TempDir()}} {
		start := time.Now()
		require.NoError(t, exec.Command("sync", args...).Run())
		require.GreaterOrEqual(t, time.Since(start), delay, args)
	}
}
