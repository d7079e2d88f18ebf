package raftnode

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOpen_DamagedSnapshot(t *testing.T) {
	simulate(t, "received", func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		p := c.other(leader)
		p.stop()
		leader.compactLog()
		require.NoError(t, p.start())
		p.send(1)
		p.stop()
		paths, err := filepath.Glob(filepath.Join(p.raftDir(), replicasDir, "*", "*", "*", "*", "*"+snapshotSuffix))
		require.NoError(t, err)
		require.Len(t, paths, 1)
		path := paths[0]
		original, err := os.ReadFile(path)
		require.NoError(t, err)

		overwritten := bytes.Clone(original)
		overwritten[snapshotHeaderBytes] ^= 1
		for _, data := range [][]byte{{}, original[:len(original)-1], overwritten} {
			require.NoError(t, os.WriteFile(path, data, 0o600))
			require.ErrorIs(t, p.start(), ErrCorrupt)
		}
		require.NoError(t, os.Remove(path))
		require.ErrorIs(t, p.start(), ErrCorrupt)
		require.NoError(t, os.WriteFile(path, original, 0o600))
		require.NoError(t, p.start())
		p.send(1)
		p.stop()

		require.NoError(t, os.WriteFile(filepath.Join(filepath.Dir(path), snapshotFlagFile), []byte("damaged content"), 0o600))
		require.ErrorIs(t, filepath.WalkDir(p.raftDir(), verifySnapshotFlag), ErrCorrupt)
	})
}
