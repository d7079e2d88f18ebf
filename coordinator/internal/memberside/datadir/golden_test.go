package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// Most JSON names of the catalog are its Go names. After a rename, a stored catalog would still
// decode, but without that field.
func TestGolden_Catalog(t *testing.T) {
	filledCatalog := testutil.Filled[catalog.Catalog]()
	testutil.Golden(t, fmt.Sprintf("catalog-machine-v%d.txt", statemachine.CurrentVersion), filledCatalog.Encode()+"\n")
}

func TestGolden_IdentityFile(t *testing.T) {
	id := Identity{Path: t.TempDir()}
	require.NoError(t, id.save(testutil.Filled[State]()))
	data, err := os.ReadFile(filepath.Join(id.Path, identityFile))
	require.NoError(t, err)
	testutil.Golden(t, fmt.Sprintf("identity-v%d-machine-v%d.json", Format, statemachine.CurrentVersion), string(data))
}

// The files of all versions must decode without loss.
func TestGolden_IdentityFilesOfAllVersions(t *testing.T) {
	names, err := filepath.Glob("testdata/golden/identity-*.json")
	require.NoError(t, err)
	require.NotEmpty(t, names)
	for _, name := range names {
		old, err := os.ReadFile(name)
		require.NoError(t, err)
		var s State
		require.NoError(t, json.Unmarshal(old, &s))
		id := Identity{Path: t.TempDir()}
		require.NoError(t, id.save(s))
		data, err := os.ReadFile(filepath.Join(id.Path, identityFile))
		require.NoError(t, err)
		require.Equal(t, string(old), string(data), name)
	}
}
