package runner_test

// This file tests the examples that run only in the integration tier.
//
// The tests call go run. If each were in its example's package, the default tier would
// link two test binaries with Dragonboat and Pebble, only to skip their tests. The
// test cache does not see the files that go run reads, so pass -count=1.

import (
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// buildDir is where go run links a program. TestMain may move TMPDIR to /dev/shm,
// which containers mount with noexec.
var buildDir = os.TempDir()

func TestMain(m *testing.M) {
	testutil.UseMemoryTempDir()
	m.Run()
}

// run runs the example in dir and returns its standard output. A normal run must be quiet.
func run(t *testing.T, dir string) string {
	t.Helper()
	var out, logs strings.Builder
	cmd := exec.CommandContext(t.Context(), "go", "run", "-race="+strconv.FormatBool(testutil.Race), dir)
	cmd.Env = append(os.Environ(), "GOTMPDIR="+buildDir)
	cmd.Stdout = io.MultiWriter(&out, t.Output())
	cmd.Stderr = io.MultiWriter(&logs, t.Output())
	require.NoError(t, cmd.Run())
	require.NotRegexp(t, ` (INFO|WARN|ERROR) `, logs.String())
	return out.String()
}

func TestClients(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	out := run(t, "../clients")
	require.Contains(t, out, "client 2: acquired")
	require.Contains(t, out, "19 clients still hold their leases")
	require.Contains(t, out, "rejected:")
}

func TestPartitions(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	out := run(t, "../partitions")
	require.Regexp(t, `(?s)joins.*moves: 3,.*stops.*moves: 3,.*crashes.*moves: 4,`, out)
	require.Contains(t, out, "none was lost or applied twice")
}

func TestMembership(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	out := run(t, "../membership")
	require.Contains(t, out, "started new-1: members [old-1 old-2 old-3], spares [new-1], lock held: true")
	require.Contains(t, out, "stopped old-3: members [new-1 new-2 new-3], spares [], lock held: true")
}
