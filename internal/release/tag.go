package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
	"golang.org/x/mod/sumdb/dirhash"
	"golang.org/x/mod/zip"
)

// tag checks that version is ready to be released, and then calls commitAndTag.
func tag(repo, version string) (tags []string, err error) {
	if err := checkReleasable(repo, version); err != nil {
		return nil, err
	}
	if err := checkPrepared(repo, version); err != nil {
		return nil, err
	}
	return commitAndTag(repo, version)
}

// commitAndTag adds two commits to the current branch, and returns the tags that it puts on the
// first.
//
// Between releases, a nested module finds the root module through a replace directive. The go
// command ignores that directive in a user's build, and downloads the required version instead.
// So the first commit makes every nested module require the new version. In the published ones,
// it also drops the directive and records the root module's checksum. That checksum is known
// before the commit, because a module's zip file omits the modules nested in it.
//
// The second commit restores the directives, so that the nested modules are again tested with the
// working tree. After an error, the repository is as it was.
func commitAndTag(repo, version string) (tags []string, err error) {
	modules, err := findModules(repo)
	if err != nil {
		return nil, err
	}
	rootSums, err := checksums(repo, version)
	if err != nil {
		return nil, err
	}
	start, err := run(repo, "git", "rev-parse", "HEAD")
	if err != nil {
		return nil, err
	}
	var created []string
	defer func() {
		if err != nil {
			_, resetErr := run(repo, "git", "reset", "--hard", start)
			_, deleteErr := run(repo, "git", append([]string{"tag", "--delete"}, created...)...)
			err = errors.Join(err, resetErr, deleteErr)
		}
	}()

	nested := modules[1:]
	for _, m := range nested {
		if err := requireVersion(m.in(repo), version); err != nil {
			return nil, err
		}
	}
	if _, err := run(repo, "git", "add", "--all"); err != nil {
		return nil, err
	}
	developmentTree, err := run(repo, "git", "write-tree")
	if err != nil {
		return nil, err
	}

	for _, m := range nested {
		if !m.published() {
			continue
		}
		if err := dropReplace(m.in(repo), rootSums); err != nil {
			return nil, err
		}
	}
	if err := commit(repo, "all: release "+version); err != nil {
		return nil, err
	}
	for _, m := range modules {
		if !m.published() {
			continue
		}
		if _, err := run(repo, "git", "tag", "--message", m.modulePath()+" "+version, m.tag(version)); err != nil {
			return nil, err
		}
		created = append(created, m.tag(version))
	}

	if _, err := run(repo, "git", "read-tree", "--reset", "-u", developmentTree); err != nil {
		return nil, err
	}
	return created, commit(repo, "all: restore the replace directives after "+version)
}

func commit(repo, message string) error {
	if _, err := run(repo, "git", "add", "--all"); err != nil {
		return err
	}
	_, err := run(repo, "git", "commit", "--message", message)
	return err
}

// checksums returns the two go.sum lines of the root module at HEAD.
func checksums(repo, version string) ([]string, error) {
	dir, err := os.MkdirTemp("", "release")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	zipFile := filepath.Join(dir, "root.zip")
	if err := writeZip(zipFile, repo, "", version, "HEAD"); err != nil {
		return nil, err
	}
	zipSum, err := dirhash.HashZip(zipFile, dirhash.Hash1)
	if err != nil {
		return nil, err
	}
	goMod, err := committedGoMod(repo, "", "HEAD")
	if err != nil {
		return nil, err
	}
	modSum, err := dirhash.Hash1([]string{"go.mod"}, func(string) (io.ReadCloser, error) {
		return io.NopCloser(strings.NewReader(goMod)), nil
	})
	if err != nil {
		return nil, err
	}
	return []string{
		fmt.Sprintf("%s %s %s\n", rootModule, version, zipSum),
		fmt.Sprintf("%s %s/go.mod %s\n", rootModule, version, modSum),
	}, nil
}

func committedGoMod(repo string, m moduleDir, revision string) (string, error) {
	text, err := run(repo, "git", "cat-file", "blob", revision+":"+path.Join(string(m), "go.mod"))
	return text + "\n", err
}

// writeZip writes the zip file that a module proxy would serve for m at a Git revision.
func writeZip(name, repo string, m moduleDir, version, revision string) error {
	var data bytes.Buffer
	id := module.Version{Path: m.modulePath(), Version: version}
	if err := zip.CreateFromVCS(&data, id, repo, revision, string(m)); err != nil {
		return fmt.Errorf("%w (a release needs a clone, not a linked worktree)", err)
	}
	return os.WriteFile(name, data.Bytes(), 0o644)
}

// editGoMod applies edit to the go.mod file in dir.
func editGoMod(dir string, edit func(*modfile.File) error) error {
	name := filepath.Join(dir, "go.mod")
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	file, err := modfile.Parse(name, data, nil)
	if err != nil {
		return err
	}
	if err := edit(file); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	file.Cleanup()
	return os.WriteFile(name, modfile.Format(file.Syntax), 0o644)
}

// requireVersion makes the module in dir require the version of each Palisade module that it uses.
func requireVersion(dir, version string) error {
	return editGoMod(dir, func(file *modfile.File) error {
		for _, r := range file.Require {
			if !strings.HasPrefix(r.Mod.Path+"/", rootModule+"/") {
				continue
			}
			if err := file.AddRequire(r.Mod.Path, version); err != nil {
				return err
			}
		}
		return nil
	})
}

// dropReplace makes the module in dir use the published root module, which has the given go.sum
// lines.
func dropReplace(dir string, rootSums []string) error {
	// Tidy while the directive is there. Without it, the go command would look for the unpublished
	// version.
	if _, err := run(dir, "go", "mod", "tidy"); err != nil {
		return err
	}
	err := editGoMod(dir, func(file *modfile.File) error {
		for _, r := range file.Replace {
			if r.Old.Path != rootModule {
				return fmt.Errorf("a published module may replace only the root module, not %s", r.Old.Path)
			}
		}
		return file.DropReplace(rootModule, "")
	})
	if err != nil {
		return err
	}

	name := filepath.Join(dir, "go.sum")
	data, err := os.ReadFile(name)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	lines := slices.Collect(strings.Lines(string(data)))
	position := 0
	for position < len(lines) && lines[position] < rootModule {
		position++
	}
	lines = slices.Insert(lines, position, rootSums...)
	return os.WriteFile(name, []byte(strings.Join(lines, "")), 0o644)
}
