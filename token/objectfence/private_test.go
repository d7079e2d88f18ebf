//go:build unix

package objectfence

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestFileStore_CreatesPrivateFiles(t *testing.T) {
	testutil.ClearUmask(t)
	dir := t.TempDir()
	store, err := OpenFileStore(dir)
	require.NoError(t, err)
	overwrite(t, store, 5, 1)
	testutil.RequirePrivate(t, dir)
}
