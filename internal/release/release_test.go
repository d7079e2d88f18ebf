package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The step "consumer" of .ci/run tests the release of the real repository.

const librarySource = `package lib

type Config struct {
	Name    string
	private int
}
`

const sqlfenceSource = `package sqlfence

type Driver[Tx any] interface {
	Conn
	Begin() Tx
}

type Conn interface{ Exec() }

type Connector interface{ Open() }
`

func nestedGoMod(dir string) string {
	return "module " + rootModule + "/" + dir + "\n\ngo 1.27.0\n\nrequire " + rootModule + " v0.0.0\n\nreplace " + rootModule + " => ../\n"
}

func dataDir(version string) string {
	return "coordinator/member/testdata/golden/datadir-" + version + ".zip"
}

// newRepository returns a repository with a published and an unpublished nested module.
func newRepository(t *testing.T) string {
	source := t.TempDir()
	for name, text := range map[string]string{
		"CHANGELOG.md":              "## Unreleased\n\n## 0.2.0\n\n## 0.1.0\n",
		"go.mod":                    "module " + rootModule + "\n\ngo 1.27.0\n",
		"lib/lib.go":                librarySource,
		"internal/hidden/hidden.go": "package hidden\n\nfunc Unused() {}\n",
		"token/sqlfence/driver.go":  sqlfenceSource,
		"adapter/go.mod":            nestedGoMod("adapter"),
		"adapter/adapter.go":        "package adapter\n\nimport \"" + rootModule + "/lib\"\n\nvar Default lib.Config\n",
		"bench/go.mod":              nestedGoMod("bench"),
		dataDir("v0.2.0"):           "",
	} {
		require.NoError(t, writeFile(filepath.Join(source, name), text))
	}
	git(t, source, "init")
	repo := filepath.Join(t.TempDir(), "repo")
	require.NoError(t, copyRepository(source, repo))
	return repo
}

func git(t *testing.T, repo string, args ...string) string {
	out, err := run(repo, "git", args...)
	require.NoError(t, err)
	return out
}

func replaceInFile(t *testing.T, name, before, after string) {
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	require.Contains(t, string(data), before)
	require.NoError(t, writeFile(name, strings.Replace(string(data), before, after, 1)))
}

func TestTag_TagsPublishedModulesAndRestoresDirectives(t *testing.T) {
	repo := newRepository(t)
	tags, err := tag(repo, "v0.2.0")
	require.NoError(t, err)
	assert.Equal(t, []string{"v0.2.0", "adapter/v0.2.0"}, tags)
	assert.Equal(t, "adapter/v0.2.0\nv0.2.0", git(t, repo, "tag", "--points-at", "HEAD~"))

	released := git(t, repo, "show", "adapter/v0.2.0:adapter/go.mod")
	assert.Contains(t, released, rootModule+" v0.2.0")
	assert.NotContains(t, released, "replace")
	assert.Contains(t, git(t, repo, "show", "adapter/v0.2.0:adapter/go.sum"), rootModule+" v0.2.0 h1:")
	for _, name := range []string{"adapter/go.mod", "bench/go.mod"} {
		assert.Contains(t, git(t, repo, "show", "HEAD:"+name), rootModule+" v0.2.0\n\nreplace")
	}
	assert.Empty(t, git(t, repo, "status", "--porcelain"))
}

func TestTag_SecondRelease(t *testing.T) {
	repo := newRepository(t)
	_, err := tag(repo, "v0.2.0")
	require.NoError(t, err)
	replaceInFile(t, filepath.Join(repo, "CHANGELOG.md"), "Unreleased", "0.3.0")
	require.NoError(t, writeFile(filepath.Join(repo, dataDir("v0.3.0")), ""))
	require.NoError(t, commit(repo, "describe the next release"))
	_, err = tag(repo, "v0.3.0")
	require.NoError(t, err)

	for _, name := range []string{"adapter/go.mod", "adapter/go.sum", "bench/go.mod"} {
		released := git(t, repo, "show", "v0.3.0:"+name)
		assert.Contains(t, released, rootModule+" v0.3.0", name)
		assert.NotContains(t, released, "v0.2.0", name)
	}
}

// addHeading commits a changelog whose newest heading is text.
func addHeading(t *testing.T, repo, text string) {
	replaceInFile(t, filepath.Join(repo, "CHANGELOG.md"), "Unreleased", text)
	require.NoError(t, commit(repo, "describe the next release"))
}

func TestTag_PatchReleaseNeedsNoNewDataDirectory(t *testing.T) {
	repo := newRepository(t)
	addHeading(t, repo, "0.2.1 - 2027-01-05")
	_, err := tag(repo, "v0.2.1")
	require.NoError(t, err)
}

func TestRehearse_AcceptsUnpreparedRelease(t *testing.T) {
	repo := newRepository(t)
	addHeading(t, repo, "0.3.0 (unreleased)")
	var out strings.Builder
	require.NoError(t, rehearse(repo, filepath.Join(t.TempDir(), "rehearsal"), &out))
	assert.Contains(t, out.String(), "REHEARSED_VERSION='v0.3.0'")
	assert.Empty(t, git(t, repo, "tag"))
}

func TestTag_ChangesNothingAfterAnError(t *testing.T) {
	for _, test := range []struct {
		version string
		prepare func(repo string)
		want    string
	}{
		{version: "0.2.0", want: "invalid version"},
		{version: "v0.3.0", want: "add an entry for v0.3.0"},
		{"v0.2.1", func(repo string) { addHeading(t, repo, "0.2.1 (unreleased)") }, "calls v0.2.1 unreleased"},
		{"v0.3.0", func(repo string) { addHeading(t, repo, "0.3.0") }, "datadir-v0.3.0.zip is missing"},
		{"v0.2.0", func(repo string) { git(t, repo, "tag", "adapter/v0.2.0") }, "tag adapter/v0.2.0 exists"},
		{"v0.2.0", func(repo string) { git(t, repo, "switch", "--detach") }, "HEAD is detached"},
		{"v0.2.0", func(repo string) {
			// The first commit and its tags are made, and the second commit fails.
			hook := filepath.Join(repo, ".git/hooks/commit-msg")
			require.NoError(t, writeFile(hook, "#!/bin/sh\n! grep restore \"$1\"\n"))
			require.NoError(t, os.Chmod(hook, 0o755))
			git(t, repo, "config", "core.hooksPath", filepath.Dir(hook))
		}, "restore the replace directives"},
		{"v0.2.0", func(repo string) { git(t, repo, "rm", "--cached", "lib/lib.go") }, "commit or remove"},
		{"v0.2.0", func(repo string) {
			replaceInFile(t, filepath.Join(repo, "adapter/go.mod"), "replace", "replace example.com/other => ../bench\nreplace")
			require.NoError(t, commit(repo, "replace another module"))
		}, "may replace only the root module"},
	} {
		repo := newRepository(t)
		if test.prepare != nil {
			test.prepare(repo)
		}
		state := func() string { return git(t, repo, "show-ref") + git(t, repo, "status", "--porcelain") }
		before := state()
		_, err := tag(repo, test.version)
		assert.ErrorContains(t, err, test.want)
		assert.Equal(t, before, state(), test.want)
	}
}

func TestCheckAPI_WithoutRelease(t *testing.T) {
	repo := newRepository(t)
	var out strings.Builder
	require.NoError(t, checkAPI(repo, &out))
	assert.Contains(t, out.String(), "not compared")

	shallow := t.TempDir()
	git(t, repo, "clone", "--depth=1", "file://"+repo, shallow)
	assert.ErrorContains(t, checkAPI(shallow, &out), "shallow clone")
}

func TestCheckAPI_ComparesWithCommitOfUntaggedRelease(t *testing.T) {
	repo := newRepository(t)
	git(t, repo, "tag", "v0.1.0")
	released := git(t, repo, "rev-parse", "--short", "HEAD")
	replaceInFile(t, filepath.Join(repo, "CHANGELOG.md"), "0.2.0", "0.2.0 (commit "+released+")")
	replaceInFile(t, filepath.Join(repo, "lib/lib.go"), "Name", "name")
	addHeading(t, repo, "0.2.1 (unreleased)")
	var out strings.Builder
	assert.ErrorContains(t, checkAPI(repo, &out), "incompatible with v0.2.0")
	assert.Contains(t, out.String(), "Config.Name: removed")
}

func TestCheckAPI_OnlyMinorReleaseMayBreak(t *testing.T) {
	repo := newRepository(t)
	_, err := tag(repo, "v0.2.0")
	require.NoError(t, err)
	for _, test := range []struct {
		file, before, after string
		next                string // the newest heading of the changelog
		want                string
		fails               bool
	}{
		{"internal/hidden/hidden.go", "Unused", "Renamed", "Unreleased", "0 changes since v0.2.0", false},
		{"lib/lib.go", "private int", "Added int", "Unreleased", "Config.Added: added", false},
		{"lib/lib.go", "Name", "name", "0.2.1", "Config.Name: removed", true},
		{"lib/lib.go", "Name", "name", "0.3.0", "Config.Name: removed", false},
		{"adapter/adapter.go", "Default", "Renamed", "Unreleased", "Default: removed", true},
		{"token/sqlfence/driver.go", "Exec", "Run", "0.2.1", "Conn.Exec", false},
		{"token/sqlfence/driver.go", "Begin()", "Begin(int)", "0.2.1", "Begin: changed", false},
		{"token/sqlfence/driver.go", "Open", "Dial", "0.2.1", "Connector.Open: removed", true},
	} {
		replaceInFile(t, filepath.Join(repo, test.file), test.before, test.after)
		replaceInFile(t, filepath.Join(repo, "CHANGELOG.md"), "Unreleased", test.next)
		var out strings.Builder
		err := checkAPI(repo, &out)
		if test.fails {
			assert.ErrorContains(t, err, "incompatible with v0.2.0")
		} else {
			assert.NoError(t, err)
		}
		assert.Contains(t, out.String(), test.want)
		git(t, repo, "checkout", "--", ".")
	}
}
