// Command release prepares and rehearses releases, and checks the public API.
// It never pushes. CONTRIBUTING.md describes the procedure.
//
// Usage, from the root of the repository:
//
//	go run -C internal/release . api            compare the public API with that of the latest release
//	go run -C internal/release . tag VERSION    commit and tag a release
//	go run -C internal/release . rehearse DIR   release a copy of the working tree to a module proxy in DIR
//
// The latest release is the highest version in the history of HEAD that has a tag, or whose heading
// in the changelog names its commit. The api command lists the changes that
// golang.org/x/exp/apidiff finds, which ignores struct tags. It fails after an incompatible change,
// unless the changelog's newest heading announces a new minor version.
//
// It is a separate module so that users do not inherit its dependencies.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

const rootModule = "github.com/palisade-go/palisade"

// unpublished lists the directories whose modules get no tag. Users do not import them.
var unpublished = []string{"bench", "coordinator/periodic/jobtest", "examples", "internal", "token/sqlfence/drivertest"}

func main() {
	if err := dispatch(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

func dispatch(args []string) error {
	repo, err := run(".", "git", "rev-parse", "--show-toplevel")
	if err != nil {
		return err
	}
	switch {
	case slices.Equal(args, []string{"api"}):
		return checkAPI(repo, os.Stdout)
	case len(args) == 2 && args[0] == "tag":
		tags, err := tag(repo, args[1])
		if err != nil {
			return err
		}
		fmt.Println("Nothing was pushed. Review the last two commits, then publish them with:")
		fmt.Println("\tgit push --atomic origin HEAD", strings.Join(tags, " "))
		return nil
	case len(args) == 2 && args[0] == "rehearse":
		return rehearse(repo, args[1], os.Stdout)
	}
	return errors.New("usage: release api | tag VERSION | rehearse DIR")
}

// run runs a command in dir and returns its standard output without the last newline.
func run(dir, name string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s in %s: %w\n%s", name, strings.Join(args, " "), dir, err, &stderr)
	}
	return strings.TrimSuffix(string(out), "\n"), nil
}

// workingFiles returns the files of the working tree that Git does not ignore.
func workingFiles(repo string) ([]string, error) {
	out, err := run(repo, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--deduplicate")
	if err != nil {
		return nil, err
	}
	files := strings.Split(strings.TrimSuffix(out, "\x00"), "\x00")
	deleted := func(name string) bool {
		_, err := os.Lstat(filepath.Join(repo, name))
		return errors.Is(err, os.ErrNotExist)
	}
	return slices.DeleteFunc(files, deleted), nil
}

// A moduleDir is the directory of a module within the repository, or "" for the root module.
type moduleDir string

func (d moduleDir) modulePath() string { return path.Join(rootModule, string(d)) }

func (d moduleDir) tag(version string) string { return path.Join(string(d), version) }

func (d moduleDir) in(repo string) string { return filepath.Join(repo, string(d)) }

func (d moduleDir) published() bool {
	return !slices.ContainsFunc(unpublished, func(dir string) bool {
		return strings.HasPrefix(string(d)+"/", dir+"/")
	})
}

// findModules returns the modules of the repository, the root module first.
func findModules(repo string) ([]moduleDir, error) {
	files, err := workingFiles(repo)
	if err != nil {
		return nil, err
	}
	var modules []moduleDir
	for _, name := range files {
		if dir, file := path.Split(name); file == "go.mod" {
			modules = append(modules, moduleDir(strings.TrimSuffix(dir, "/")))
		}
	}
	slices.Sort(modules)
	return modules, nil
}

func publishedModules(repo string) ([]moduleDir, error) {
	modules, err := findModules(repo)
	return slices.DeleteFunc(modules, func(d moduleDir) bool { return !d.published() }), err
}
