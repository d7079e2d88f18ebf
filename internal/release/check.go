package main

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
)

// checkReleasable returns an error unless version is the next one, and the repository can take its
// commits and tags.
func checkReleasable(repo, version string) error {
	if module.Check(rootModule, version) != nil || version != module.CanonicalVersion(version) {
		return fmt.Errorf("invalid version %q; want one like v0.1.0", version)
	}
	newest, err := newestHeading(repo)
	if err != nil {
		return err
	}
	if newest.version != version {
		return fmt.Errorf("the newest version in CHANGELOG.md is %s; add an entry for %s first", newest.version, version)
	}
	branch, err := run(repo, "git", "branch", "--show-current")
	if err != nil {
		return err
	}
	if branch == "" {
		return errors.New("HEAD is detached; switch to the branch that is to get the release's commits")
	}
	changes, err := run(repo, "git", "status", "--porcelain", "--untracked-files=normal")
	if err != nil {
		return err
	}
	if changes != "" {
		return fmt.Errorf("commit or remove these changes first:\n%s", changes)
	}
	modules, err := findModules(repo)
	if err != nil {
		return err
	}
	for _, m := range modules {
		existing, err := run(repo, "git", "tag", "--list", m.tag(version))
		if err != nil {
			return err
		}
		if existing != "" {
			return fmt.Errorf("tag %s exists; if it was pushed, choose the next version, because a published one must never change; "+
				"otherwise delete the earlier run's tags and commits", existing)
		}
	}
	return nil
}

// goldenDataDirs is the directory of the data directories that TestGolden_DataDirectories records.
const goldenDataDirs = "coordinator/member/testdata/golden"

// checkPrepared returns an error if a step of "Releasing" in CONTRIBUTING.md was left out. A tag
// cannot be corrected, so its changelog would call it unreleased forever, and no test would show
// that later versions open its data.
func checkPrepared(repo, version string) error {
	newest, err := newestHeading(repo)
	if err != nil {
		return err
	}
	if strings.Contains(strings.ToLower(newest.remark), "unreleased") {
		return fmt.Errorf("CHANGELOG.md calls %s unreleased; remove that from its heading, and commit", version)
	}
	// A patch release changes no format, so it needs only the directory of its minor version.
	minor := semver.MajorMinor(version)
	archive := path.Join(goldenDataDirs, "datadir-"+minor+".0.zip")
	committed, err := run(repo, "git", "ls-files", archive)
	if err != nil {
		return err
	}
	if committed == "" {
		return fmt.Errorf(`%s is missing; record it as "Releasing" in CONTRIBUTING.md describes, and commit`, archive)
	}
	return nil
}
