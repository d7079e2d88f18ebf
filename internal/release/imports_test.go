package main

import (
	"go/parser"
	"go/token"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The go command lets a nested module import the internal packages of the root module. But a
// program may use an old version of the former with a new one of the latter, whose internal
// packages have changed. Test files are exempt, because such a program does not build them.
func TestPublishedModules_ImportNoInternalPackageOfAnother(t *testing.T) {
	const repo = "../.."
	modules, err := findModules(repo)
	require.NoError(t, err)
	// moduleOf returns the innermost module that contains a file or directory.
	moduleOf := func(name string) moduleDir {
		for _, m := range slices.Backward(modules) {
			if strings.HasPrefix(name+"/", string(m)+"/") {
				return m
			}
		}
		return modules[0]
	}

	files, err := workingFiles(repo)
	require.NoError(t, err)
	checked := 0
	for _, name := range files {
		module := moduleOf(name)
		isSource := path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go")
		if !isSource || !module.published() {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(repo, name), nil, parser.ImportsOnly)
		require.NoError(t, err)
		for _, spec := range file.Imports {
			dir, ours := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), rootModule+"/")
			if ours && moduleOf(dir) != module {
				assert.NotContains(t, strings.Split(dir, "/"), "internal", "%s imports %s", name, dir)
				checked++
			}
		}
	}
	require.Positive(t, checked)
}
