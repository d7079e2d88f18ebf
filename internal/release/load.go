package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"

	"golang.org/x/tools/go/packages"
)

// loadDeclarations returns the types of the packages with the given import paths, in the module at
// dir. It reads their source, because export data would need a build of every dependency of every
// module, which takes minutes.
func loadDeclarations(dir string, paths []string) ([]*types.Package, error) {
	config := &packages.Config{
		Dir:       dir,
		Env:       append(os.Environ(), "CGO_ENABLED=0"),
		Mode:      packages.NeedName | packages.NeedTypes | packages.NeedSyntax | packages.NeedImports | packages.NeedDeps,
		ParseFile: parseDeclarations,
	}
	loaded, err := packages.Load(config, paths...)
	if err != nil {
		return nil, err
	}
	var result []*types.Package
	for _, pkg := range loaded {
		if err := firstError(pkg); err != nil {
			return nil, fmt.Errorf("load %s: %w", pkg.ID, err)
		}
		result = append(result, pkg.Types)
	}
	return result, nil
}

// parseDeclarations parses a file, and drops the bodies of its functions.
func parseDeclarations(fset *token.FileSet, name string, source []byte) (*ast.File, error) {
	file, err := parser.ParseFile(fset, name, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, declaration := range file.Decls {
		if function, ok := declaration.(*ast.FuncDecl); ok {
			function.Body = nil
		}
	}
	return file, nil
}

// firstError ignores the soft errors that parseDeclarations causes, such as an unused import.
func firstError(pkg *packages.Package) error {
	for _, err := range pkg.Errors {
		if err.Kind != packages.TypeError {
			return err
		}
	}
	for _, err := range pkg.TypeErrors {
		if !err.Soft {
			return err
		}
	}
	return nil
}
