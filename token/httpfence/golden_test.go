package httpfence

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// Callers in other languages depend on these names.
func TestGolden_Protocol(t *testing.T) {
	var text strings.Builder
	fmt.Fprintln(&text, "headers:", TokenHeader, SharedHeader)
	for _, k := range kinds {
		fmt.Fprintln(&text, k.name, k.status)
	}
	problem, err := json.Marshal(Problem{
		Type: ProblemBase + "name", Title: "title", Status: 412, Detail: "detail",
		Resource: "resource", Given: 1, Highest: 2, Pruned: true,
	})
	require.NoError(t, err)
	fmt.Fprintf(&text, "%s\n", problem)
	testutil.Golden(t, "protocol-v1.txt", text.String())
}

func TestGolden_DiskStore(t *testing.T) {
	s := openDisk(t, t.TempDir())
	const resource = "/documents/7"
	require.NoError(t, s.Save(t.Context(), resource, token.Max))
	data, err := os.ReadFile(s.path(resource))
	require.NoError(t, err)
	testutil.Golden(t, "fence-v1.txt", filepath.Base(s.path(resource))+"\n"+string(data))
}

func TestGolden_Floor(t *testing.T) {
	s := openDisk(t, t.TempDir())
	require.NoError(t, s.raiseFloor(t.Context(), token.Max))
	data, err := os.ReadFile(filepath.Join(s.dir, "floor"))
	require.NoError(t, err)
	testutil.Golden(t, "floor-v1.txt", string(data))
}
