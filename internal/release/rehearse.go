package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

// rehearse releases a copy of the working tree, under the newest version in the changelog, even if
// that is not prepared for a release. It leaves the tagged copy in dir/repo and a file-based module
// proxy in dir/proxy. It prints the shell commands that make the go command use that proxy.
func rehearse(repo, dir string, out io.Writer) error {
	if !filepath.IsAbs(dir) {
		return fmt.Errorf("%s is not an absolute path", dir)
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return fmt.Errorf("%w; name a new directory", err)
	}
	clone := filepath.Join(dir, "repo")
	if err := copyRepository(repo, clone); err != nil {
		return err
	}
	newest, err := newestHeading(clone)
	if err != nil {
		return err
	}
	version := newest.version
	if _, err := commitAndTag(clone, version); err != nil {
		return err
	}
	modules, err := publishedModules(clone)
	if err != nil {
		return err
	}
	for _, m := range modules {
		if err := addToProxy(filepath.Join(dir, "proxy"), clone, m, version); err != nil {
			return err
		}
	}
	return printEnvironment(out, dir, version)
}

// copyRepository commits the working tree of repo to a new repository, which shares no tags with
// it.
func copyRepository(repo, clone string) error {
	files, err := workingFiles(repo)
	if err != nil {
		return err
	}
	for _, name := range files {
		data, err := os.ReadFile(filepath.Join(repo, name))
		if err != nil {
			return err
		}
		if err := writeFile(filepath.Join(clone, name), string(data)); err != nil {
			return err
		}
	}
	for _, args := range [][]string{
		{"init"},
		{"config", "user.name", "Rehearsal"},
		{"config", "user.email", "rehearsal@example.com"},
		{"config", "commit.gpgSign", "false"},
		{"config", "tag.gpgSign", "false"},
		{"config", "gc.auto", "0"},
		{"add", "--all", "--force"},
	} {
		if _, err := run(clone, "git", args...); err != nil {
			return err
		}
	}
	return commit(clone, "all: copy the working tree")
}

func writeFile(name, text string) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return os.WriteFile(name, []byte(text), 0o644)
}

// addToProxy writes the files of https://go.dev/ref/mod#goproxy-protocol for a tagged module.
func addToProxy(proxy, repo string, m moduleDir, version string) error {
	goMod, err := committedGoMod(repo, m, m.tag(version))
	if err != nil {
		return err
	}
	dir := filepath.Join(proxy, m.modulePath(), "@v")
	for name, text := range map[string]string{
		"list":            version + "\n",
		version + ".info": fmt.Sprintf(`{"Version":%q}`, version),
		version + ".mod":  goMod,
	} {
		if err := writeFile(filepath.Join(dir, name), text); err != nil {
			return err
		}
	}
	return writeZip(filepath.Join(dir, version+".zip"), repo, m, version, m.tag(version))
}

// printEnvironment prints the settings for using the proxy in dir.
//
// The go command assumes that a version never changes. If a rehearsed version entered the usual
// module cache, it would be used instead of a later rehearsal's, or of the real release. So the
// settings name a new module cache, which takes other modules from the usual one if it can. Its
// name is random, because the build cache indexes a module's files by their directory.
func printEnvironment(out io.Writer, dir, version string) error {
	settings, err := run(dir, "go", "env", "GOMODCACHE", "GOPROXY", "GOFLAGS")
	if err != nil {
		return err
	}
	values := strings.Split(settings, "\n")
	usualCache, usualProxy, usualFlags := values[0], values[1], values[2]
	cache, err := os.MkdirTemp(dir, "modcache")
	if err != nil {
		return err
	}
	proxies := []string{"file://" + dir + "/proxy", "file://" + usualCache + "/cache/download", usualProxy}
	for _, variable := range [][2]string{
		{"GOPROXY", strings.Join(proxies, ",")},
		{"GOMODCACHE", cache},
		{"GONOSUMDB", rootModule},
		{"GOFLAGS", strings.TrimSpace(usualFlags + " -modcacherw")}, // so that rm -r can delete the cache
		{"REHEARSED_VERSION", version},
	} {
		quoted := "'" + strings.ReplaceAll(variable[1], "'", `'\''`) + "'"
		if _, err := fmt.Fprintf(out, "export %s=%s\n", variable[0], quoted); err != nil {
			return err
		}
	}
	return nil
}
