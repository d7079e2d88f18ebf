// Package pebbletest tests Pebble-backed stores against power loss ([CrashFS]) and
// disk errors ([Faults]).
//
// Below the nightly tier, tests check a random sample of the possible failure points.
// The -rand.seed flag repeats a sample, but not the scheduling of Pebble's goroutines.
package pebbletest

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/internal/testutil"
)

// childEnv is the environment variable that passes ChildCommand's argument to the
// child process.
const childEnv = "PEBBLETEST_CHILD"

// Main runs the tests and checks for leaked goroutines, except in child processes.
// Call it from TestMain.
func Main(m *testing.M) {
	if ChildArg() != "" {
		os.Exit(m.Run())
	}
	testutil.ReduceGC()
	testutil.UseMemoryTempDir()
	goleak.VerifyTestMain(m)
}

// Rand returns a seeded generator and logs the seed.
func Rand(t *testing.T) *rand.Rand {
	t.Helper()
	return rand.New(rand.NewPCG(testutil.Seed(t), 0))
}

// Stride returns the distance between the sampled points of a sweep: about n in the
// default tier, n/3 in the integration tier and 1 in the nightly tier. Samples are
// sparser under the race detector. The result is odd, so that a sample includes both
// of two alternating operations such as write and sync.
func Stride(n int) int {
	if testutil.Race {
		return testutil.ByTier(2*n, 2*n, n) | 1
	}
	return testutil.ByTier(n, n/3, 1) | 1
}

// ChildCommand returns a command that reruns the current test with the same seed. In
// that process, [ChildArg] returns arg, which must not be empty.
func ChildCommand(t *testing.T, arg string) *exec.Cmd {
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run="+pattern, "-test.timeout=2m", fmt.Sprint("-rand.seed=", testutil.Seed(t)))
	cmd.Env = append(os.Environ(),
		childEnv+"="+arg,
		"TMPDIR="+t.TempDir(), // a crashed child cannot clean up
		"GORACE=atexit_sleep_ms=0",
	)
	return cmd
}

// ChildArg returns the argument passed to [ChildCommand], or "" in the parent process.
func ChildArg() string { return os.Getenv(childEnv) }

// InSubprocess returns true in a child process. In the parent, it runs the test in a
// child, requires it to pass and returns false. Use it for tests that abandon a
// database and therefore leak goroutines.
func InSubprocess(t *testing.T) bool {
	t.Helper()
	if ChildArg() != "" {
		return true
	}
	out, err := ChildCommand(t, "1").CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.NotContains(t, string(out), "no tests to run")
	return false
}

// Dump returns all records as hexadecimal "key -> value" lines.
func Dump(t testing.TB, db *pebble.DB) string {
	t.Helper()
	iter, err := db.NewIter(nil)
	require.NoError(t, err)
	var out strings.Builder
	for ok := iter.First(); ok; ok = iter.Next() {
		fmt.Fprintf(&out, "%x -> %x\n", iter.Key(), iter.Value())
	}
	require.NoError(t, iter.Close())
	return out.String()
}

// Golden returns the contents of a file in testdata/golden. These files are never
// regenerated: a format change needs a new version and a new file.
func Golden(t testing.TB, name string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("testdata", "golden", name))
	require.NoError(t, err)
	return data
}

// ExtractGolden extracts a flat tar archive from testdata/golden into dir.
func ExtractGolden(t testing.TB, name, dir string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(dir, 0o755))
	for r := tar.NewReader(bytes.NewReader(Golden(t, name))); ; {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		require.NoError(t, err)
		data, err := io.ReadAll(r)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, filepath.Base(header.Name)), data, 0o644))
	}
}

// Files returns the paths of the files in dir with the given suffix.
func Files(t testing.TB, fs vfs.FS, dir, suffix string) (paths []string) {
	t.Helper()
	names, err := fs.List(dir)
	require.NoError(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, suffix) {
			paths = append(paths, fs.PathJoin(dir, name))
		}
	}
	return paths
}

// FlipBit corrupts the byte at offset in a file.
func FlipBit(t testing.TB, fs vfs.FS, path string, offset int64) {
	t.Helper()
	file, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	b := make([]byte, 1)
	_, err = file.ReadAt(b, offset)
	require.NoError(t, err)
	b[0] ^= 0x40
	_, err = file.WriteAt(b, offset)
	require.NoError(t, err)
	require.NoError(t, file.Close())
}
