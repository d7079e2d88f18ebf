// Mutation checks that the tests detect deliberate protocol bugs. It applies one
// mutant at a time through a build overlay and runs the mutant's tests in the
// integration tier. It never modifies the source tree.
//
// Run it from the repository root:
//
//	go run ./internal/mutation            # all mutants
//	go run ./internal/mutation quota ttl  # names that contain "quota" or "ttl"
//	go run ./internal/mutation -list
//	go run ./internal/mutation -with './coordinator/internal/testing/clustersim -time 30s' quiesce
//
// Mutants are defined in mutants/*.txt:
//
//	== name
//	breaks: G9
//	why: the failure that a user would see
//	file: statemachine/machine.go
//	test: ./statemachine -run TestName
//	---
//	original text, which must occur exactly once in the file
//	+++
//	replacement
//
// The breaks field names the violated property, usually a guarantee from
// docs/guarantees.md. A mutant may have several test lines; it is caught if any of
// them fails. The exit status is 1 if a mutant survives or does not compile.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

func main() {
	list := flag.Bool("list", false, "list the mutants without running them")
	with := flag.String("with", "", "arguments for go test that replace each mutant's own tests")
	flag.Parse()
	if err := run(flag.Args(), *list, *with); err != nil {
		log.Fatal(err)
	}
}

func run(filters []string, list bool, with string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	mutants, err := load("internal/mutation/mutants")
	if err != nil {
		return err
	}
	mutants = slices.DeleteFunc(mutants, func(m mutant) bool {
		return len(filters) > 0 && !slices.ContainsFunc(filters, func(f string) bool { return strings.Contains(m.name, f) })
	})
	if len(mutants) == 0 {
		return errors.New("no matching mutants; run from the repository root and see -list")
	}
	if list {
		for _, m := range mutants {
			fmt.Printf("%-50s %-6s %s\n", m.name, m.breaks, m.why)
		}
		return nil
	}
	missed := 0
	for _, m := range mutants {
		if with != "" {
			m.tests = []string{with}
		}
		start := time.Now()
		failure, err := m.test(ctx)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			missed++
			fmt.Printf("MISSED %-50s %v\n", m.name, err)
		default:
			fmt.Printf("caught %-50s %3.0fs %s\n", m.name, time.Since(start).Seconds(), failure)
		}
	}
	if missed > 0 {
		return fmt.Errorf("missed %d of %d mutants", missed, len(mutants))
	}
	fmt.Printf("caught all %d mutants\n", len(mutants))
	return nil
}

type mutant struct {
	name, breaks, why     string
	file                  string   // relative to the repository root
	tests                 []string // arguments for go test
	original, replacement string
}

// load parses every .txt file in dir. Text before a file's first mutant is a
// comment.
func load(dir string) (mutants []mutant, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.txt"))
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		for _, block := range strings.Split("\n"+string(text), "\n== ")[1:] {
			m, err := parse(block)
			if err != nil {
				return nil, fmt.Errorf("%s: mutant %s: %w", file, m.name, err)
			}
			mutants = append(mutants, m)
		}
	}
	return mutants, nil
}

func parse(block string) (mutant, error) {
	header, change, _ := strings.Cut(block, "\n---\n")
	original, replacement, ok := strings.Cut(change, "\n+++\n")
	lines := strings.Split(header, "\n")
	m := mutant{name: lines[0], original: original, replacement: strings.TrimRight(replacement, "\n")}
	for _, line := range lines[1:] {
		switch field, value, _ := strings.Cut(line, ": "); field {
		case "breaks":
			m.breaks = value
		case "why":
			m.why = value
		case "file":
			m.file = value
		case "test":
			m.tests = append(m.tests, value)
		default:
			return m, fmt.Errorf("unknown field %q", field)
		}
	}
	if !ok || m.breaks == "" || m.why == "" || m.file == "" || len(m.tests) == 0 {
		return m, errors.New("breaks, why, file, test, --- and +++ are required")
	}
	return m, nil
}

// apply returns the mutated contents of m.file.
func (m mutant) apply() ([]byte, error) {
	source, err := os.ReadFile(m.file)
	if err != nil {
		return nil, err
	}
	if n := strings.Count(string(source), m.original); n != 1 {
		return nil, fmt.Errorf("original text occurs %d times in %s, want 1", n, m.file)
	}
	return []byte(strings.Replace(string(source), m.original, m.replacement, 1)), nil
}

var (
	errSurvived = errors.New("no test failed")

	// testFailure does not match build errors, which prove nothing about the tests.
	testFailure = regexp.MustCompile(`(?m)^(--- FAIL: \S+|panic: .*|fatal error: .*)`)
)

// test runs the mutant's tests and returns the first failure that they report. It
// returns an error if no test catches the mutant.
func (m mutant) test(ctx context.Context) (failure string, err error) {
	source, err := m.apply()
	if err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp("", "mutation")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	sourceFile, overlayFile := filepath.Join(dir, "mutant.go"), filepath.Join(dir, "overlay.json")
	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{m.file: sourceFile}})
	if err := errors.Join(err, os.WriteFile(sourceFile, source, 0o600), os.WriteFile(overlayFile, overlay, 0o600)); err != nil {
		return "", err
	}

	for _, test := range m.tests {
		args := []string{"test", "-overlay=" + overlayFile, "-vet=off", "-count=1", "-failfast", "-timeout=2m"}
		cmd := exec.CommandContext(ctx, "go", append(args, strings.Fields(test)...)...)
		cmd.Env = append(os.Environ(), "PALISADE_TEST=integration")
		if output, err := cmd.CombinedOutput(); err != nil {
			if failure := testFailure.Find(output); failure != nil {
				return string(failure), nil
			}
			return "", fmt.Errorf("go test: %w\n%s", err, output)
		}
	}
	return "", errSurvived
}
