package wire

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// The values of these enumerations are sent or stored. The test reads them from the source, so that
// it also notices a new value, which an older process would not understand.
func TestGolden_Constants(t *testing.T) {
	lines := []string{fmt.Sprintln("services:", protocol.ServiceRelay, protocol.ServiceReports,
		protocol.ServiceSeeds, protocol.ServiceRaft, protocol.ServiceSnapshot)}
	for dir, typeNames := range map[string][]string{
		"../catalog":            {"Action", "DiskLevel", "LagCause", "Op", "Reason", "RepairKind", "State"},
		"../memberside/datadir": {"Cause"},
		"../protocol":           {"DetachedOp"},
	} {
		for _, typeName := range typeNames {
			values := constantValues(t, dir, typeName)
			require.NotEmpty(t, values, typeName)
			lines = append(lines, fmt.Sprintf("%s.%s: %s\n", filepath.Base(dir), typeName, strings.Join(values, ", ")))
		}
	}
	slices.Sort(lines)
	testutil.Golden(t, protocoltest.GoldenName("constants", protocol.Version), strings.Join(lines, ""))
}

// constantValues returns "name=value" for each constant that is declared with the type, sorted.
func constantValues(t *testing.T, dir, typeName string) (values []string) {
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for node := range ast.Preorder(file) {
			spec, ok := node.(*ast.ValueSpec)
			if !ok || spec.Type == nil || types.ExprString(spec.Type) != typeName || len(spec.Values) == 0 {
				continue
			}
			require.IsType(t, &ast.BasicLit{}, spec.Values[0], "%s needs an explicit value", spec.Names[0])
			values = append(values, spec.Names[0].Name+"="+types.ExprString(spec.Values[0]))
		}
	}
	slices.Sort(values)
	return values
}
