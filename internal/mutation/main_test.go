package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMutants_ApplyToCurrentSource(t *testing.T) {
	mutants, err := load("mutants")
	require.NoError(t, err)
	require.NotEmpty(t, mutants)
	t.Chdir("../..")
	for _, m := range mutants {
		_, err := m.apply()
		assert.NoError(t, err, m.name)
	}
}

func TestMutant_CaughtOnlyByFailingTest(t *testing.T) {
	testutil.Integration(t)
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"go.mod":      "module add",
		"add.go":      "package add; func Add(a, b int) int { return a + b }",
		"add_test.go": `package add; import "testing"; func TestAdd(t *testing.T) { if Add(1, 2) != 3 { t.Fail() } }`,
	} {
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}
	test := func(original, replacement string) (string, error) {
		return mutant{file: "add.go", tests: []string{"."}, original: original, replacement: replacement}.test(t.Context())
	}

	failure, err := test("a + b", "a - b")
	require.NoError(t, err)
	require.Equal(t, "--- FAIL: TestAdd", failure)

	_, err = test("a + b", "b + a")
	require.ErrorIs(t, err, errSurvived)
	_, err = test("a + b", "a + c")
	require.ErrorContains(t, err, "undefined: c")
	_, err = test("a * b", "a - b")
	require.ErrorContains(t, err, "occurs 0 times")
}
