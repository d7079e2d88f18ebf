package raftnode

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

func TestLinkHost(t *testing.T) {
	t.Run("idempotent", func(t *testing.T) {
		dir := t.TempDir()
		for range 2 {
			require.NoError(t, linkHost(dir, "app-0"))
			target, err := os.Readlink(filepath.Join(dir, "app-0"))
			require.NoError(t, err)
			require.Equal(t, replicasDir, target)
		}
	})

	t.Run("removes the old link", func(t *testing.T) {
		dir := t.TempDir()
		require.NoError(t, linkHost(dir, "app-0"))
		require.NoError(t, linkHost(dir, "app-1"))
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		require.Len(t, entries, 1)
		require.Equal(t, "app-1", entries[0].Name())
	})

	t.Run("replaces a wrong link", func(t *testing.T) {
		dir := t.TempDir()
		require.NoError(t, os.Symlink("/", filepath.Join(dir, "app-0")))
		require.NoError(t, linkHost(dir, "app-0"))
		target, err := os.Readlink(filepath.Join(dir, "app-0"))
		require.NoError(t, err)
		require.Equal(t, replicasDir, target)
	})

	t.Run("keeps other files", func(t *testing.T) {
		dir := t.TempDir()
		other := filepath.Join(dir, "other")
		require.NoError(t, os.WriteFile(other, nil, 0o600))
		require.NoError(t, linkHost(dir, "app-0"))
		require.FileExists(t, other)
	})

	t.Run("rejects a directory with the same name", func(t *testing.T) {
		dir := t.TempDir()
		require.NoError(t, os.Mkdir(filepath.Join(dir, "app-0"), 0o700))
		require.ErrorIs(t, linkHost(dir, "app-0"), ErrCorrupt)
	})

	t.Run("rejects unusable names", func(t *testing.T) {
		for _, host := range []string{"", ".", "..", "a/b", `a\b`, "LOCK", "lock", "NodeHost.ID", "dragonboat.ds", "Replicas"} {
			require.ErrorIs(t, checkHostName(host), ErrHostName, "%q", host)
		}
		require.NoError(t, checkHostName("app-0"))
	})
}

// preparedConfig returns a configuration whose directory has its metadata files.
func preparedConfig(t *testing.T) Config {
	cfg := validConfig()
	cfg.Dir = filepath.Join(t.TempDir(), "raft")
	require.NoError(t, prepareDirectory(cfg))
	return cfg
}

func readStatus(t testing.TB, dir string) raftpb.RaftDataStatus {
	content, err := readMetadataFile(dir, deploymentFile)
	require.NoError(t, err)
	var status raftpb.RaftDataStatus
	require.NoError(t, status.Unmarshal(content))
	return status
}

// Our metadata files must match Dragonboat's, except for the host name and the
// address, which Dragonboat ignores when nodes have IDs.
func TestMetadata_MatchesDragonboat(t *testing.T) {
	cfg := validConfig()
	cfg.Dir = t.TempDir()
	host, err := dragonboat.NewNodeHost(bareHostConfig(cfg))
	require.NoError(t, err)
	host.Close()
	own := preparedConfig(t)
	require.NoError(t, setStepWorkers(own.Dir, 1))

	theirs, ours := readStatus(t, cfg.Dir), readStatus(t, own.Dir)
	require.NotEmpty(t, theirs.Hostname)
	require.Empty(t, ours.Hostname)
	theirs.Hostname, theirs.Address = "", ""
	require.Equal(t, theirs, ours)

	engineID, err := os.ReadFile(filepath.Join(cfg.Dir, hostIDFile))
	require.NoError(t, err)
	ownID, err := os.ReadFile(filepath.Join(own.Dir, hostIDFile))
	require.NoError(t, err)
	require.Equal(t, engineID, ownID)
}

func TestMetadata(t *testing.T) {
	t.Run("written once", func(t *testing.T) {
		cfg := preparedConfig(t)
		before, err := os.Stat(filepath.Join(cfg.Dir, deploymentFile))
		require.NoError(t, err)
		require.NoError(t, prepareDirectory(cfg))
		after, err := os.Stat(filepath.Join(cfg.Dir, deploymentFile))
		require.NoError(t, err)
		require.True(t, os.SameFile(before, after))
	})

	t.Run("other deployment", func(t *testing.T) {
		cfg := preparedConfig(t)
		cfg.Catalog.ID = 9
		err := prepareDirectory(cfg)
		require.ErrorIs(t, err, ErrDeployment)
		require.ErrorContains(t, err, "deployment 77")
		require.ErrorContains(t, err, "9 is configured")
	})

	t.Run("other node", func(t *testing.T) {
		cfg := preparedConfig(t)
		cfg.Node = 2
		err := prepareDirectory(cfg)
		require.ErrorIs(t, err, ErrIdentity)
		require.ErrorContains(t, err, "node 2 has")
	})

	t.Run("truncated", func(t *testing.T) {
		for _, name := range []string{deploymentFile, hostIDFile} {
			cfg := preparedConfig(t)
			path := filepath.Join(cfg.Dir, name)
			content, err := os.ReadFile(path)
			require.NoError(t, err)
			for size := range content {
				require.NoError(t, os.WriteFile(path, content[:size], 0o600))
				err := prepareDirectory(cfg)
				require.ErrorIs(t, err, ErrCorrupt, "%d bytes", size)
				require.ErrorContains(t, err, path)
			}
		}
	})

	t.Run("bit flip", func(t *testing.T) {
		for _, name := range []string{deploymentFile, hostIDFile} {
			cfg := preparedConfig(t)
			path := filepath.Join(cfg.Dir, name)
			content, err := os.ReadFile(path)
			require.NoError(t, err)
			for i := range content {
				content[i] ^= 1
				require.NoError(t, os.WriteFile(path, content, 0o600))
				require.ErrorIs(t, prepareDirectory(cfg), ErrCorrupt, "byte %d", i)
				content[i] ^= 1
			}
		}
	})

	t.Run("crash during the first start", func(t *testing.T) {
		cfg := preparedConfig(t)
		path := filepath.Join(cfg.Dir, hostIDFile)
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		// Simulate a crash while the temporary file is being written.
		require.NoError(t, os.Remove(path))
		require.NoError(t, os.WriteFile(path+".new", content[:3], 0o600))
		require.NoError(t, prepareDirectory(cfg))
		again, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, content, again)
	})
}
