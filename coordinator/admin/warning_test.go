package admin

import (
	"encoding/json"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

func TestWarningKind_HasConstantForEachKind(t *testing.T) {
	source, err := os.ReadFile("warning.go")
	require.NoError(t, err)
	var declared []string
	for _, match := range regexp.MustCompile(`WarningKind = "(\w+)"`).FindAllStringSubmatch(string(source), -1) {
		declared = append(declared, match[1])
	}
	require.ElementsMatch(t, catalog.WarningKinds, declared)
}

func TestWarning_EncodesWithFieldNames(t *testing.T) {
	encoded, err := json.Marshal(Warning{Kind: WarningLowDisk})
	require.NoError(t, err)
	require.JSONEq(t, `{"Kind": "low_disk", "Problem": "", "Effect": "", "NextStep": ""}`, string(encoded))
}
