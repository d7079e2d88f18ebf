//go:build unix

// Package deploytest checks the deployment files in examples/deploy.
//
// The tests that run them with Docker and on a Kubernetes cluster need the flag -containers; see
// "What is tested" in the example's README. The others only read the files.
package deploytest

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

var update = flag.Bool("update", false, "regenerate prometheusrule.yaml")

const (
	repoDir    = "../.."
	serviceDir = repoDir + "/examples/service"
	deployDir  = repoDir + "/examples/deploy"
	baseDir    = deployDir + "/base"

	waitTimeout  = 5 * time.Minute // longer than maxOutage
	pollInterval = 2 * time.Second
)

func readFile(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(data)
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}

// output runs cmd and returns its standard output. The error includes both outputs.
func output(cmd *exec.Cmd) (string, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%v: %w\n%s%s", cmd, err, stdout, &stderr)
	}
	return string(stdout), err
}

func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	stdout, err := output(cmd)
	require.NoError(t, err)
	return stdout
}

func eventually(t *testing.T, condition func(*assert.CollectT)) {
	t.Helper()
	require.EventuallyWithT(t, condition, waitTimeout, pollInterval)
}

// start runs cmd until the test ends, and logs the end of its output if the test has failed.
func start(t *testing.T, cmd *exec.Cmd) {
	const maxLogBytes = 4000
	var log testutil.Buffer
	cmd.Stdout = &log
	cmd.Stderr = &log
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		// Both calls fail if the test has already stopped the process.
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			text := log.String()
			t.Logf("%s:\n%s", filepath.Base(cmd.Path), text[max(0, len(text)-maxLogBytes):])
		}
	})
}

func TestPrometheusRule_MatchesAlertRules(t *testing.T) {
	const (
		path   = deployDir + "/prometheus/prometheusrule.yaml"
		header = `# Generated from docs/prometheus/palisade.rules.yml. To update it, run:
#
#     go test ./internal/deploytest -update
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: ledger
spec:
  groups:
`
	)
	_, groups, found := strings.Cut(readFile(t, repoDir+"/docs/prometheus/palisade.rules.yml"), "\ngroups:\n")
	require.True(t, found)
	var want strings.Builder
	want.WriteString(header)
	for line := range strings.Lines(groups) {
		if line != "\n" {
			want.WriteString("  ")
		}
		want.WriteString(line)
	}
	if *update {
		writeFile(t, path, want.String())
	}
	require.Equal(t, want.String(), readFile(t, path), "run: go test ./internal/deploytest -update")
}
