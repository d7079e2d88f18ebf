package member

import (
	"expvar"
	"flag"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Update docs/operations/security.md if these lists change. The other tests of this package must
// not import anything that adds to them.
func TestImport_RegistersOnlyDocumentedGlobals(t *testing.T) {
	var vars, flags []string
	expvar.Do(func(v expvar.KeyValue) { vars = append(vars, v.Key) })
	flag.VisitAll(func(f *flag.Flag) {
		// golden_test.go and package testutil define the last two.
		if !strings.HasPrefix(f.Name, "test.") && f.Name != "record-datadir" && f.Name != "rand.seed" {
			flags = append(flags, f.Name)
		}
	})
	require.Equal(t, []string{"GET /debug/vars"}, patterns(http.DefaultServeMux))
	require.Equal(t, []string{"cmdline", "memstats"}, vars)
	require.Empty(t, flags)
}

// patterns returns the patterns that are registered with mux. Package http has no API
// for this, so patterns searches the unexported fields.
func patterns(mux *http.ServeMux) (found []string) {
	var walk func(reflect.Value)
	walk = func(v reflect.Value) {
		switch v.Kind() {
		case reflect.Pointer:
			walk(v.Elem())
		case reflect.Slice, reflect.Map:
			for _, element := range v.Seq2() {
				walk(element)
			}
		case reflect.Struct:
			if v.Type().Name() == "pattern" {
				found = append(found, v.FieldByName("str").String())
				return
			}
			for _, field := range v.Fields() {
				walk(field)
			}
		}
	}
	walk(reflect.ValueOf(mux).Elem().FieldByName("tree"))
	return found
}
