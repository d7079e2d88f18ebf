// Package wiretest checks the types of messages against the rules of package wire.
package wiretest

import (
	"flag"
	"fmt"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update-wire", false, "rewrite the golden messages; see the compatibility rules of package wire")

// Filled returns a T in which every field is set, recursively. Integers are 1, and strings are "s".
func Filled[T any]() (value T) {
	fill(reflect.ValueOf(&value).Elem())
	return value
}

func fill(v reflect.Value) reflect.Value {
	create := func(t reflect.Type) reflect.Value { return fill(reflect.New(t).Elem()) }
	switch t := v.Type(); t.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i))
		}
	case reflect.Pointer:
		v.Set(create(t.Elem()).Addr())
	case reflect.Slice:
		v.Set(reflect.Append(v, create(t.Elem())))
	case reflect.Array:
		fill(v.Index(0))
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(create(t.Key()), create(t.Elem()))
	case reflect.String:
		v.SetString("s")
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.Set(reflect.ValueOf(1).Convert(t))
	}
	return v
}

// CheckGolden checks that every field in the messages has a unique integer key, and that the
// messages decode to themselves. It then compares header, the keys and the encoded messages with
// the file at path. The messages should come from Filled.
func CheckGolden(t *testing.T, path, header string, messages ...any) {
	t.Helper()
	var got strings.Builder
	got.WriteString(header)
	seen := map[reflect.Type]bool{}
	for _, message := range messages {
		listKeys(t, &got, reflect.TypeOf(message), seen)
		data, err := cbor.Marshal(message)
		require.NoError(t, err)
		fmt.Fprintf(&got, "%T = %x\n", message, data)
		decoded := reflect.New(reflect.TypeOf(message))
		require.NoError(t, cbor.Unmarshal(data, decoded.Interface()))
		require.Equal(t, message, decoded.Elem().Interface())
	}
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(got.String()), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got.String(), "if the change is compatible, run the test with -update-wire")
}

var tagPattern = regexp.MustCompile(`^([1-9][0-9]*),keyasint,omitzero$`)

// listKeys checks the tags of all structs in typ, and writes a line for each struct. The bytes alone
// would not show that two fields of the same type have swapped their keys.
func listKeys(t *testing.T, out *strings.Builder, typ reflect.Type, seen map[reflect.Type]bool) {
	t.Helper()
	if seen[typ] {
		return
	}
	seen[typ] = true
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		listKeys(t, out, typ.Elem(), seen)
	case reflect.Struct:
		line := typ.String()
		names := map[string]string{} // by key
		for i := range typ.NumField() {
			field := typ.Field(i)
			match := tagPattern.FindStringSubmatch(field.Tag.Get("cbor"))
			require.True(t, match != nil && field.IsExported(), `%v.%s must be exported and have a tag like cbor:"1,keyasint,omitzero"`, typ, field.Name)
			key := match[1]
			require.Empty(t, names[key], "%v.%s has the key of another field", typ, field.Name)
			names[key] = field.Name
			line += fmt.Sprintf(" %s:%s", key, field.Name)
			listKeys(t, out, field.Type, seen)
		}
		fmt.Fprintln(out, line)
	}
}
