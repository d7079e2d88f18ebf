package protocoltest

import (
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
)

// This file checks the types of messages against the rules of package wire.

// CheckGolden checks that every field in the messages has a unique integer key, and that the
// messages decode to themselves. It then compares header, the keys and the encoded messages with
// the golden file of protocol.Version. The messages should come from testutil.Filled.
//
// The messages in the files of earlier versions must still decode without loss.
func CheckGolden(t *testing.T, header string, messages ...any) {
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
	testutil.Golden(t, GoldenName("messages", protocol.Version), got.String())

	for version := 1; version <= protocol.Version; version++ {
		text, err := os.ReadFile(filepath.Join("testdata", "golden", GoldenName("messages", version)))
		require.NoError(t, err)
		for i, match := range messagePattern.FindAllSubmatch(text, -1) {
			old, err := hex.DecodeString(string(match[1]))
			require.NoError(t, err)
			decoded := reflect.New(reflect.TypeOf(messages[i])).Interface()
			require.NoError(t, cbor.Unmarshal(old, decoded), "%T of version %d", decoded, version)
			encoded, err := cbor.Marshal(decoded)
			require.NoError(t, err)
			require.Equal(t, old, encoded, "%T of version %d", decoded, version)
		}
	}
}

// GoldenName returns the name of a golden file for a protocol version.
func GoldenName(subject string, version int) string {
	return fmt.Sprintf("%s-v%d.txt", subject, version)
}

var messagePattern = regexp.MustCompile(`(?m)^\S+ = ([0-9a-f]+)$`)

var tagPattern = regexp.MustCompile(`^([1-9][0-9]*),keyasint,omitzero$`)

// listKeys checks the tags of all structs in typ, and writes a line for each struct. The bytes
// alone would not show that two fields of the same type have swapped their keys.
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
		var line strings.Builder
		line.WriteString(typ.String())
		names := map[string]string{} // by key
		for field := range typ.Fields() {
			match := tagPattern.FindStringSubmatch(field.Tag.Get("cbor"))
			require.True(t, match != nil && field.IsExported(), `%v.%s must be exported and have a tag like cbor:"1,keyasint,omitzero"`, typ, field.Name)
			key := match[1]
			require.Empty(t, names[key], "%v.%s has the key of another field", typ, field.Name)
			names[key] = field.Name
			fmt.Fprintf(&line, " %s:%s", key, field.Name)
			listKeys(t, out, field.Type, seen)
		}
		fmt.Fprintln(out, line.String())
	}
}
