//go:build unix

package host

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/textfile"
)

func TestPolicyFile_KeepsLastValidContents(t *testing.T) {
	// The layout is that of a Kubernetes ConfigMap.
	t.Chdir(t.TempDir())
	const name = "policies.json"
	require.NoError(t, os.Symlink(filepath.Join("..data", name), name))

	synctest.Test(t, func(t *testing.T) {
		f := newPolicyFile(name, time.Second, slog.New(slog.DiscardHandler))
		go f.Run(t.Context(), func() {})
		reload := func() policyFileState {
			synctest.Sleep(PolicyReloadInterval)
			return f.State()
		}
		swap := func(text string) policyFileState {
			dir := t.TempDir()
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
			require.NoError(t, os.Symlink(dir, "..data_tmp"))
			require.NoError(t, os.Rename("..data_tmp", "..data"))
			return reload()
		}
		require.True(t, reload().Rules.Unknown)
		require.True(t, swap("").Rules.Unknown)

		const denyA = `{"tenants": {"a": {"deny": true}, "*": {}}}`
		const denyB = `{"tenants": {"b": {"deny": true}, "*": {}}}`
		valid := swap(denyA)
		require.True(t, valid.Rules.For("a").Deny)
		requireKept := func(s policyFileState) {
			require.Same(t, valid.Rules, s.Rules)
			require.NotEmpty(t, s.Problem)
		}
		for n := range len(denyB) {
			requireKept(swap(denyB[:n]))
		}
		requireKept(swap(denyB + strings.Repeat(" ", textfile.MaxBytes)))
		require.Equal(t, valid, swap(denyA))
		require.NoError(t, os.Remove("..data"))
		requireKept(reload())
		require.False(t, swap(denyB).Rules.For("a").Deny)
	})
}
