package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
)

type mutant struct {
	name, breaks, why     string
	file                  string   // relative to the repository root
	tests                 []string // each is a package and flags
	original, replacement string
}

// mutantsFile is the name of the file that holds the mutants of the package in its directory.
const mutantsFile = "mutants.txt"

// findFiles returns the path of every mutantsFile below the working directory.
func findFiles() (files []string, err error) {
	err = fs.WalkDir(os.DirFS("."), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case entry.Name() == mutantsFile:
			files = append(files, name)
		}
		return nil
	})
	return files, err
}

// load returns the mutants of all packages below the working directory. Text before a file's first
// mutant is a comment.
func load() (mutants []mutant, err error) {
	files, err := findFiles()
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
			m.file = path.Join(path.Dir(file), m.file)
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

// matches reports whether filter selects m. A filter is a package such as "./token", a pattern such
// as "./token/...", or else a part of a mutant's name.
func (m mutant) matches(filter string) bool {
	if !strings.HasPrefix(filter, "./") {
		return strings.Contains(m.name, filter)
	}
	if prefix, ok := strings.CutSuffix(filter, "..."); ok {
		return strings.HasPrefix("./"+m.file, prefix)
	}
	return path.Dir(m.file) == path.Clean(filter)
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
