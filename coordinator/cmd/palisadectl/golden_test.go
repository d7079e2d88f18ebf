package main

import (
	"cmp"
	"encoding"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Scripts depend on the names and types of the JSON fields. A release that adds fields lists them
// in a new file.
func TestGolden_JSONFields(t *testing.T) {
	var got []string
	for command, view := range map[string]any{
		"certs":        certView{},
		"client list":  usageView{},
		"lock":         lockView{},
		"lock acquire": handleView{},
		"lock revoke":  tenantRevocationView{},
		"lock watch":   holderSetView{},
		"member":       change{},
		"partitions":   partitionsView{},
		"recover":      recoveryView{},
		"status":       clusterView{},
		"version":      versionView{},
	} {
		got = append(got, jsonFields(command+": ", reflect.TypeOf(view))...)
	}
	files, err := filepath.Glob("testdata/golden/json-fields-*.txt")
	require.NoError(t, err)
	var want []string
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		want = append(want, strings.Split(strings.TrimSpace(string(text)), "\n")...)
	}
	require.ElementsMatch(t, want, got)
}

// jsonFields returns the path and the JSON type of each value in the encoding of typ.
func jsonFields(path string, typ reflect.Type) (fields []string) {
	if typ == reflect.TypeFor[[]byte]() || typ.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return []string{path + " string"}
	}
	switch typ.Kind() {
	case reflect.Pointer:
		return jsonFields(path, typ.Elem())
	case reflect.Slice:
		return jsonFields(path+"[]", typ.Elem())
	case reflect.Map:
		return jsonFields(path+".*", typ.Elem())
	case reflect.String, reflect.Bool:
		return []string{path + " " + typ.Kind().String()}
	case reflect.Struct:
		for field := range typ.Fields() {
			name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
			switch {
			case field.Anonymous && name == "":
				fields = append(fields, jsonFields(path, field.Type)...)
			case !field.IsExported() || name == "-":
			case strings.Contains(options, "string"):
				fields = append(fields, path+"."+name+" string")
			default:
				fields = append(fields, jsonFields(path+"."+cmp.Or(name, field.Name), field.Type)...)
			}
		}
		return fields
	}
	return []string{path + " number"}
}
