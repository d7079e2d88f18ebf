package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

type mutant struct {
	name, breaks, why     string
	file                  string   // relative to the repository root
	tests                 []string // each is a package and flags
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
			if slices.ContainsFunc(mutants, func(other mutant) bool { return other.name == m.name }) {
				return nil, fmt.Errorf("%s: another mutant is named %s", file, m.name)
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
			if strings.TrimSpace(value) == "" {
				return m, errors.New("a test line needs a package")
			}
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
