package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"
)

// A verdict is the result of testing one mutant. The package comment explains each.
type verdict string

const (
	caught   verdict = "caught"
	survived verdict = "SURVIVED"
	timedOut verdict = "TIMEOUT"
	invalid  verdict = "INVALID"
)

var (
	goTestFlag  = regexp.MustCompile(` -(run|count)\b`)
	testTimeout = regexp.MustCompile(`test timed out after \d`) // from package testing or clustersim
	testFailure = regexp.MustCompile(`(?m)^(--- FAIL: \S+|panic: .*|fatal error: .*)`)
)

// A runner builds and runs the tests of mutants. It is safe for concurrent use.
type runner struct {
	dir     string // for overlays and binaries
	timeout time.Duration
	schema  schema

	binaries  memo // the schema's test binary for each package
	baselines memo // the output of each test line without a mutant
}

func newRunner(dir string, mutants []mutant, timeout time.Duration) (*runner, error) {
	s, err := newSchema(mutants)
	return &runner{dir: dir, timeout: timeout, schema: s}, err
}

// test runs the tests of m until one gives a verdict other than survived.
func (r *runner) test(ctx context.Context, m mutant) (v verdict, detail string) {
	for _, line := range m.tests {
		v, detail = r.testLine(ctx, m, line)
		if v != survived {
			break
		}
	}
	return v, detail
}

func (r *runner) testLine(ctx context.Context, m mutant, line string) (v verdict, detail string) {
	pkg := strings.Fields(line)[0]
	binary, err := r.binaries.get(pkg, func() (string, error) { return r.build(ctx, pkg, r.schema.files) })
	if err != nil {
		return invalid, err.Error()
	}
	output, err := r.baselines.get(line, func() (string, error) { return r.run(ctx, binary, line, "") })
	if err != nil {
		return invalid, fmt.Sprintf("%s fails without the mutant: %v\n%s", line, err, output)
	}
	if strings.Contains(output, "no tests to run") {
		return invalid, line + " matches no test"
	}

	if !r.schema.contains[m.name] {
		binary, err = r.buildAlone(ctx, pkg, m)
		if err != nil {
			return invalid, err.Error()
		}
		defer os.RemoveAll(filepath.Dir(binary))
	}
	output, err = r.run(ctx, binary, line, m.name)
	switch {
	case err == nil:
		return survived, line
	case testTimeout.MatchString(output):
		return timedOut, line
	case testFailure.MatchString(output):
		return caught, testFailure.FindString(output)
	}
	return invalid, fmt.Sprintf("%s reports no failed test: %v\n%s", line, err, output)
}

// buildAlone builds the tests of pkg with a mutant that the schema does not contain. The other
// files remain those of the schema, whose packages are in the build cache.
func (r *runner) buildAlone(ctx context.Context, pkg string, m mutant) (binary string, err error) {
	source, err := m.apply()
	if err != nil {
		return "", err
	}
	files := maps.Clone(r.schema.files)
	files[m.file] = string(source)
	return r.build(ctx, pkg, files)
}

// build compiles the tests of pkg in a new directory, with files in place of those at their paths.
func (r *runner) build(ctx context.Context, pkg string, files map[string]string) (binary string, err error) {
	dir, err := os.MkdirTemp(r.dir, "")
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for path, source := range files {
		original, err := filepath.Abs(path)
		if err != nil {
			return "", err
		}
		replace[original] = filepath.Join(dir, strings.ReplaceAll(path, "/", "-"))
		if err := os.WriteFile(replace[original], []byte(source), 0o600); err != nil {
			return "", err
		}
	}
	overlayFile := filepath.Join(dir, "overlay.json")
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err := errors.Join(err, os.WriteFile(overlayFile, overlay, 0o600)); err != nil {
		return "", err
	}
	binary = filepath.Join(dir, "mutant.test")
	// Debug information would double the time to link.
	cmd := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-overlay="+overlayFile, "-o", binary)
	cmd.Dir = pkg // which may be in a nested module
	if output, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", pkg, err, output)
	}
	return binary, nil
}

// run runs a test line as go test would. active names the mutant of the schema to enable, if any.
func (r *runner) run(ctx context.Context, binary, line, active string) (output string, err error) {
	fields := strings.Fields(goTestFlag.ReplaceAllString(line, " -test.$1"))
	args := append([]string{"-test.failfast", "-test.timeout=" + r.timeout.String()}, fields[1:]...)
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir = fields[0]
	cmd.Env = append(cmd.Environ(), "PALISADE_TEST=integration", activeVariable+"="+active)
	cmd.WaitDelay = time.Second // a child of a test that has panicked may keep the output open
	combined, err := cmd.CombinedOutput()
	return string(combined), err
}

// A memo computes one result for each key. Concurrent callers wait for it.
type memo struct{ results sync.Map }

func (m *memo) get(key string, compute func() (string, error)) (string, error) {
	result, _ := m.results.LoadOrStore(key, sync.OnceValues(compute))
	return result.(func() (string, error))()
}
