package coordinator_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/member"
)

func TestOpen_RelativeDirSurvivesChdir(t *testing.T) {
	before, after := t.TempDir(), t.TempDir()
	t.Chdir(before)
	c, err := member.Open(t.Context(), member.Config{Dir: "data", Size: 1, Groups: 1})
	require.NoError(t, err)

	t.Chdir(after)
	first, err := c.Acquire(t.Context(), "key")
	require.NoError(t, err)
	require.NoError(t, first.Release(t.Context()))
	require.NoError(t, c.Close()) // flushes the store
	created, err := os.ReadDir(after)
	require.NoError(t, err)
	require.Empty(t, created)

	c, err = member.Open(t.Context(), member.Config{Dir: filepath.Join(before, "data"), Size: 1, Groups: 1})
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	second, err := c.Acquire(t.Context(), "key")
	require.NoError(t, err)
	require.Greater(t, second.Token(), first.Token())
	require.NoError(t, second.Release(t.Context()))
}
