package repotest

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// This file checks what a program links if it does not embed a member.

const (
	root          = "github.com/palisade-go/palisade/"
	clientProgram = "./testdata/client"
)

// goList applies a template to the packages and their dependencies, and returns the distinct
// results.
func goList(t *testing.T, dir, template string, packages ...string) []string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"list", "-deps", "-f", template}, packages...)...)
	cmd.Dir = dir
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	require.NoError(t, err)
	return slices.Compact(slices.Sorted(strings.FieldsSeq(string(out))))
}

func requireNoMember(t *testing.T, dir string, packages ...string) {
	t.Helper()
	forbidden := []string{"github.com/lni/", "github.com/cockroachdb/", root + "coordinator/member", root + "coordinator/internal/memberside/"}
	for _, dependency := range goList(t, dir, "{{.ImportPath}}", packages...) {
		for _, prefix := range forbidden {
			require.False(t, strings.HasPrefix(dependency, prefix), "one of %v imports %s", packages, dependency)
		}
	}
}

func TestCallers_LinkNoMember(t *testing.T) {
	packages := []string{clientProgram}
	for _, name := range []string{"cmd/palisadectl", "election", "dashboard", "logs", "metrics", "observe", "admin", "partition", "periodic"} {
		packages = append(packages, root+"coordinator/"+name)
	}
	requireNoMember(t, ".", packages...)
}

func TestAdapters_LinkNoMember(t *testing.T) {
	testutil.Integration(t) // they are nested modules, with dependencies to download
	adapters, err := filepath.Glob("../../coordinator/contrib/*/go.mod")
	require.NoError(t, err)
	require.NotEmpty(t, adapters)
	for _, adapter := range append(adapters, "../../coordinator/tracing/go.mod") {
		requireNoMember(t, filepath.Dir(adapter), ".")
	}
}

func TestClient_LinksFewModules(t *testing.T) {
	const maxModules = 12
	modules := goList(t, ".", "{{with .Module}}{{.Path}}{{end}}", clientProgram)
	t.Log(modules)
	require.LessOrEqual(t, len(modules), maxModules)
	require.NotContains(t, goList(t, ".", "{{.ImportPath}}", clientProgram), "expvar", "it would register /debug/vars")
}

func TestClient_Binary(t *testing.T) {
	testutil.Integration(t)
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot remove a working directory")
	}
	const maxBytes = 13_000_000
	binary := filepath.Join(t.TempDir(), "client")
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", binary, clientProgram).CombinedOutput()
	require.NoError(t, err, "%s", out)
	info, err := os.Stat(binary)
	require.NoError(t, err)
	t.Log(info.Size(), "bytes")
	require.LessOrEqual(t, info.Size(), int64(maxBytes))

	// Dragonboat panics during initialization if it cannot read the working directory. Root
	// can read any directory, but not one that has been removed.
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `rmdir "$PWD" && exec "$0"`, binary)
	cmd.Dir = t.TempDir()
	out, err = cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "started")
}
