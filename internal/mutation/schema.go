package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path"
	"slices"
	"strings"
)

// activeVariable is the environment variable that names the mutant to enable.
const activeVariable = "PALISADE_MUTANT"

// A schema is a version of the source that contains many mutants, and enables one of them at run
// time (Untch, Offutt and Harrold, "Mutation analysis using mutant schemata"). Most tests take far
// less time than their build, so one build for each mutant would take hours.
//
// A function begins with a mutated copy of itself for each of its mutants:
//
//	func add(a, b int) int {
//		if activeMutant == "add-subtracts" {
//			return func(a int, b int) int { return a - b }(a, b)
//		}
//		return a + b
//	}
//
// A mutant that changes anything but the body of one function needs a build of its own.
type schema struct {
	files    map[string]string // the changed and the added files, by path
	contains map[string]bool   // by the name of a mutant
}

func newSchema(mutants []mutant) (schema, error) {
	s := schema{files: map[string]string{}, contains: map[string]bool{}}
	byFile := map[string][]mutant{}
	for _, m := range mutants {
		if _, err := m.apply(); err != nil {
			return s, fmt.Errorf("mutant %s: %w", m.name, err)
		}
		if path.Ext(m.file) == ".go" {
			byFile[m.file] = append(byFile[m.file], m)
		}
	}
	for name, mutants := range byFile {
		if err := s.addFile(name, mutants); err != nil {
			return s, err
		}
	}
	return s, nil
}

func (s schema) addFile(name string, mutants []mutant) error {
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, name, data, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	text := func(n ast.Node) string { return string(data[n.Pos()-file.FileStart : n.End()-file.FileStart]) }

	source := string(data)
	for _, decl := range slices.Backward(file.Decls) { // an insertion moves only the text after it
		fn, ok := decl.(*ast.FuncDecl)
		if !ok || fn.Body == nil {
			continue
		}
		start := fset.Position(fn.Body.Lbrace + 1)
		for _, m := range mutants {
			call, ok := callMutated(fn, text, m)
			if !ok {
				continue
			}
			// The line directives make compiler errors name the mutant, and keep the other line
			// numbers.
			branch := fmt.Sprintf("/*line mutant %s:1*/ if activeMutant == %q { %s }; /*line %s:%d*/", m.name, m.name, call, name, start.Line)
			source = source[:start.Offset] + branch + source[start.Offset:]
			s.contains[m.name] = true
		}
	}
	s.files[name] = source
	s.files[path.Join(path.Dir(name), "active_mutant.go")] = fmt.Sprintf(
		`package %s; import "os"; var activeMutant = os.Getenv(%q)`, file.Name, activeVariable)
	return nil
}

// callMutated returns statements that run the body of fn with m applied, and then return from fn.
// It returns false if that would not be equivalent to m. text returns the source of a node.
func callMutated(fn *ast.FuncDecl, text func(ast.Node) string, m mutant) (string, bool) {
	body := text(fn.Body)
	// A deferred function cannot recover from within a function that it calls.
	if !strings.Contains(body, m.original) || strings.Contains(body, "recover()") {
		return "", false
	}
	body = strings.Replace(body, m.original, m.replacement, 1)
	if _, err := parser.ParseExpr("func()" + body); err != nil {
		return "", false // the replacement ends the function and declares something else
	}

	// The copy declares the parameters again. Otherwise a := in its body would declare a new
	// variable where the original assigns to a parameter.
	var params, args []string
	for _, field := range fn.Type.Params.List {
		for _, name := range field.Names {
			if name.Name == "_" {
				continue
			}
			arg := name.Name
			if _, variadic := field.Type.(*ast.Ellipsis); variadic {
				arg += "..."
			}
			params = append(params, name.Name+" "+text(field.Type))
			args = append(args, arg)
		}
	}
	paramList := strings.Join(params, ", ")
	argList := strings.Join(args, ", ")
	if fn.Type.Results == nil {
		return fmt.Sprintf("func(%s) %s(%s); return", paramList, body, argList), true
	}
	return fmt.Sprintf("return func(%s) %s %s(%s)", paramList, text(fn.Type.Results), body, argList), true
}
