package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/mod/semver"
)

// driverChange matches apidiff's message about one of sqlfence's driver interfaces, which are
// outside the compatibility promise.
var driverChange = regexp.MustCompile(`^\./token/sqlfence\.(Driver|Conn|Transaction|NewWithDriver|FenceWithDriver|\(\*Guard\[Tx\]\)\.Driver)\b`)

// checkAPI compares the public API of the working tree with that of the latest release, and prints
// the differences to out. It returns an error if one of them is incompatible, unless the newest
// version in the changelog is a later minor release. Before the first release there is nothing to
// break.
func checkAPI(repo string, out io.Writer) error {
	released, revision, err := latestRelease(repo)
	if err != nil {
		return err
	}
	if released == "" {
		fmt.Fprintln(out, "The history has no release, so the API was not compared.")
		return nil
	}
	before, err := releasedAPI(repo, revision)
	if err != nil {
		return err
	}
	after, err := publicAPI(repo)
	if err != nil {
		return err
	}
	report := apidiff.ModuleChanges(before, after)
	fmt.Fprintf(out, "The API has %d changes since %s.\n%s", len(report.Changes), released, report)

	next, err := newestHeading(repo)
	if err != nil {
		return err
	}
	breaks := slices.ContainsFunc(report.Changes, func(c apidiff.Change) bool {
		return !c.Compatible && !driverChange.MatchString(c.Message)
	})
	mayBreak := semver.Compare(semver.MajorMinor(next.version), semver.MajorMinor(released)) > 0
	if breaks && !mayBreak {
		return fmt.Errorf("the API is incompatible with %s: undo the changes, or describe them in CHANGELOG.md "+
			"under the heading of the next minor version", released)
	}
	return nil
}

// latestRelease returns the highest version in the history of HEAD, or "" if there is none. Its
// revision is its tag, or else the commit that its heading in the changelog names.
func latestRelease(repo string) (version, revision string, err error) {
	shallow, err := run(repo, "git", "rev-parse", "--is-shallow-repository")
	if err != nil {
		return "", "", err
	}
	if shallow == "true" {
		return "", "", errors.New("a shallow clone may lack the latest release: run git fetch --unshallow --tags")
	}
	headings, err := readHeadings(repo)
	if err != nil {
		return "", "", err
	}
	revisions := map[string]string{} // by version
	for _, h := range headings {
		if _, err := run(repo, "git", "merge-base", "--is-ancestor", h.commit(), "HEAD"); err == nil {
			revisions[h.version] = h.commit()
		}
	}
	tags, err := run(repo, "git", "tag", "--merged", "HEAD")
	if err != nil {
		return "", "", err
	}
	for tag := range strings.FieldsSeq(tags) {
		if semver.IsValid(tag) {
			revisions[tag] = tag
		}
	}
	if len(revisions) == 0 {
		return "", "", nil
	}
	version = slices.MaxFunc(slices.Collect(maps.Keys(revisions)), semver.Compare)
	return version, revisions[version], nil
}

// releasedAPI returns the public API at a Git revision.
func releasedAPI(repo, revision string) (*apidiff.Module, error) {
	clone, err := os.MkdirTemp("", "palisade-api-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(clone)
	if _, err := run(repo, "git", "clone", "--quiet", "--no-checkout", ".", clone); err != nil {
		return nil, err
	}
	if _, err := run(clone, "git", "checkout", "--quiet", revision); err != nil {
		return nil, err
	}
	modules, err := publishedModules(clone)
	if err != nil {
		return nil, err
	}
	// The nested modules would download the root module, whose tag may not have been pushed yet.
	for _, m := range modules[1:] {
		if _, err := run(m.in(clone), "go", "mod", "edit", "-replace", rootModule+"="+clone); err != nil {
			return nil, err
		}
	}
	return publicAPI(clone)
}

// publicAPI returns the importable packages of all published modules. They are released together,
// so it treats them as one module.
func publicAPI(repo string) (*apidiff.Module, error) {
	modules, err := publishedModules(repo)
	if err != nil {
		return nil, err
	}
	api := &apidiff.Module{Path: rootModule}
	for _, m := range modules {
		out, err := run(m.in(repo), "go", "list", "-f", `{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}}{{end}}`, "./...")
		if err != nil {
			return nil, err
		}
		paths := slices.DeleteFunc(strings.Fields(out), isInternal)
		loaded, err := loadDeclarations(m.in(repo), paths)
		if err != nil {
			return nil, err
		}
		api.Packages = append(api.Packages, loaded...)
	}
	return api, nil
}

// isInternal reports whether a package is outside the compatibility promise.
func isInternal(importPath string) bool {
	return strings.Contains(importPath+"/", "/internal/") || importPath == rootModule+"/statemachine"
}
