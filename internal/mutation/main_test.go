package main

import (
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMutants_ApplyToCurrentSource(t *testing.T) {
	t.Chdir("../..")
	mutants, err := load()
	require.NoError(t, err)
	require.NotEmpty(t, mutants)
	for _, m := range mutants {
		_, err := m.apply()
		assert.NoError(t, err, m.name)
	}
}

func TestMutants_QuoteNoComments(t *testing.T) {
	t.Chdir("../..")
	mutants, err := load()
	require.NoError(t, err)
	const mode = parser.ParseComments | parser.SkipObjectResolution
	for _, m := range mutants {
		source, err := os.ReadFile(m.file)
		require.NoError(t, err)
		before, _, found := strings.Cut(string(source), m.original)
		if !found {
			continue // TestMutants_ApplyToCurrentSource reports it
		}
		file, err := parser.ParseFile(token.NewFileSet(), m.file, source, mode)
		require.NoError(t, err)
		start := file.FileStart + token.Pos(len(before))
		end := start + token.Pos(len(m.original))
		for _, comment := range file.Comments {
			assert.False(t, comment.Pos() < end && start < comment.End(), "%s quotes a comment", m.name)
		}
	}
}

func TestMutant_Matches(t *testing.T) {
	m := mutant{name: "read-not-checked", file: "token/sqlfence/guard.go"}
	for _, filter := range []string{"read", "./token/sqlfence", "./token/sqlfence/", "./token/...", "./..."} {
		assert.True(t, m.matches(filter), filter)
	}
	for _, filter := range []string{"token", "./token", "./token/sql/..."} {
		assert.False(t, m.matches(filter), filter)
	}
}

func TestRunner_Verdicts(t *testing.T) {
	testutil.Integration(t)
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"go.mod": "module add",
		"add.go": "package add; const zero = 0; func Add(a int, b ...int) int { return a + b[0] + zero }",
		"add_test.go": `package add; import "testing"
			func TestAdd(t *testing.T) { if Add(1, 2) != 3 { t.Fail() } }
			func TestBroken(t *testing.T) { t.Fail() }`,
	} {
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}
	cases := []struct {
		original, replacement, test string
		want                        verdict
		detail                      string
	}{
		{"a + b", "a - b", "TestAdd", caught, "--- FAIL: TestAdd"},
		{"zero = 0", "zero = 1", "TestAdd", caught, "--- FAIL: TestAdd"},
		{"+ zero", "- zero", "TestAdd", survived, "TestAdd"},
		{"return", "select {}; return", "TestAdd", timedOut, "TestAdd"},
		{"a + b", "a - b", "TestBroken", invalid, "fails without the mutant"},
		{"a + b", "a - b", "TestMissing", invalid, "matches no test"},
		{"zero = 0", "zero = c", "TestAdd", invalid, "undefined: c"},
	}
	var mutants []mutant
	for i, c := range cases {
		mutants = append(mutants, mutant{
			name: fmt.Sprint(i), file: "add.go", tests: []string{". -run " + c.test}, original: c.original, replacement: c.replacement,
		})
	}
	r, err := newRunner(t.TempDir(), mutants, 3*time.Second)
	require.NoError(t, err)
	for i, c := range cases {
		got, detail := r.test(t.Context(), mutants[i])
		assert.Equal(t, c.want, got, "%+v: %s", c, detail)
		assert.Contains(t, detail, c.detail)
	}
}
