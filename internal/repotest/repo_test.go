// Package repotest checks repository-wide rules that golangci-lint cannot express.
package repotest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var repo = os.DirFS("../..")

// readAll returns the contents of all files with the extension, by path.
func readAll(t *testing.T, ext string) map[string]string {
	files := map[string]string{}
	require.NoError(t, fs.WalkDir(repo, ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(name) != ext {
			return err
		}
		data, err := fs.ReadFile(repo, name)
		files[name] = string(data)
		return err
	}))
	require.NotEmpty(t, files)
	return files
}

func submatches(pattern, text string) (found []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		found = append(found, m[1])
	}
	return found
}

// Replicas and the scenario files rely on these packages being deterministic.
func TestProtocolPackages_ArePure(t *testing.T) {
	pure := []string{"statemachine", "coordinator/partition/assign.go"}
	for _, dir := range []string{
		"callerside/batcher", "callerside/deadlock", "callerside/keepalive", "callerside/session", "catalog",
		"memberside/admission", "memberside/expiry", "memberside/leadership", "policy",
		"protocol/fanout.go", "protocol/routing.go", "protocol/silence.go",
	} {
		pure = append(pure, "coordinator/internal/"+dir)
	}
	for _, dir := range pure {
		_, err := fs.Stat(repo, dir)
		require.NoError(t, err, "a package has moved, and would no longer be checked")
	}
	impure := regexp.MustCompile(`^((atomic|context|log|net|os|rand|runtime|slog|sync|syscall|unsafe)\.[A-Z]|` +
		`time\.(After|NewTi|Now|Since|Sleep|Tick|Until)|clock\.System)`)
	fset := token.NewFileSet()
	for name, source := range readAll(t, ".go") {
		listed := slices.Contains(pure, path.Dir(name)) || slices.Contains(pure, name)
		if !listed || strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fset, name, source, 0)
		require.NoError(t, err)
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.GoStmt, *ast.SelectStmt, *ast.ChanType:
				t.Errorf("%v: concurrency in a pure package", fset.Position(node.Pos()))
			case *ast.SelectorExpr:
				assert.NotRegexp(t, impure, types.ExprString(node), fset.Position(node.Pos()))
			}
		}
	}
}

// A package must be easy to find, and its name must tell it from the others.
func TestPackages_AreShallowAndUniquelyNamed(t *testing.T) {
	const maxDepth = 4
	byName := map[string]string{}
	for name := range readAll(t, ".go") {
		dir := path.Dir(name)
		levels := strings.Split(dir, "/")
		if slices.Contains(levels, "testdata") || slices.Contains(levels, "_goroot") {
			continue
		}
		assert.LessOrEqual(t, len(levels), maxDepth, dir)
		if other, ok := byName[path.Base(dir)]; ok {
			assert.Equal(t, other, dir, "two packages have the same name")
		}
		byName[path.Base(dir)] = dir
	}
}

// A member that cannot use its disk keeps running, and only its log gives the cause.
func TestExamples_KeepTheirLogs(t *testing.T) {
	for name, source := range readAll(t, ".go") {
		if strings.HasPrefix(name, "examples/") && !strings.HasSuffix(name, "_test.go") {
			assert.False(t, strings.Contains(source, "DiscardHandler"), "%s discards errors; raise the log level instead", name)
		}
	}
}

// Every line of a Go snippet comes from a compiled file, and every named test
// exists.
func TestDocs_MatchSource(t *testing.T) {
	normalize := func(s string) string { return strings.Join(strings.Fields(s), " ") }
	var source strings.Builder
	for _, text := range readAll(t, ".go") {
		source.WriteString(normalize(text))
	}
	for name, text := range readAll(t, ".md") {
		for _, snippet := range append(submatches("(?s)```go\n(.*?)```", text), submatches("`(Test\\w+)`", text)...) {
			for line := range strings.Lines(snippet) {
				if line = normalize(line); !strings.Contains(source.String(), line) {
					t.Errorf("%s: not found in any Go file: %s", name, line)
				}
			}
		}
	}
}

// The root module has no database driver, so it cannot run the examples of sqlfence.
func TestExamples_OfSQLFenceRunInDrivertest(t *testing.T) {
	bodies := func(file, namePattern string) []string {
		source, err := fs.ReadFile(repo, file)
		require.NoError(t, err)
		return submatches(`(?s)\nfunc `+namePattern+`\([^)]*\) \{\n(.*?\n)\}\n`, string(source))
	}
	const drivertest = "token/sqlfence/drivertest/example_test.go"
	running := bodies(drivertest, `Test\w+`)
	for _, body := range bodies(drivertest, `Example\w*`) {
		if strings.Contains(body, "// Output:") { // go test runs no other example
			running = append(running, body)
		}
	}

	published := bodies("token/sqlfence/example_test.go", `Example\w*`)
	require.NotEmpty(t, published)
	for _, example := range published {
		runs := slices.ContainsFunc(running, func(body string) bool { return strings.Contains(body, example) })
		assert.True(t, runs, "%s does not run this code:\n%s", drivertest, example)
	}
}

func TestWorkflow_RunsEveryStep(t *testing.T) {
	steps := func(file, pattern string) []string {
		text, err := fs.ReadFile(repo, file)
		require.NoError(t, err)
		match := regexp.MustCompile(pattern).FindSubmatch(text)
		require.NotNil(t, match, file)
		return regexp.MustCompile(`[\w:/]+`).FindAllString(string(match[1]), -1)
	}
	const workflow = ".github/workflows/ci.yml"
	forEachChange := append(steps(".ci/run", `default_steps=\((.*)\)`), "build_modules")
	require.Equal(t, forEachChange, steps(workflow, `(?s)\n  check:.*?step: \[(.*?)\]`))
	require.Equal(t, steps(".ci/run", `nightly_steps=\((.*)\)`), steps(workflow, `(?s)\n  nightly:.*?step: \[(.*?)\]`))
}
