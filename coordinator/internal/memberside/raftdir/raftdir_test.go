package raftdir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestLinkHost(t *testing.T) {
	t.Run("creates, keeps or replaces the link", func(t *testing.T) {
		empty, wrong := t.TempDir(), t.TempDir()
		require.NoError(t, os.Symlink("/", filepath.Join(wrong, "app-0")))
		for _, dir := range []string{empty, empty, wrong} {
			require.NoError(t, linkHost(dir, "app-0"))
			target, err := os.Readlink(filepath.Join(dir, "app-0"))
			require.NoError(t, err)
			require.Equal(t, replicasDir, target)
		}
	})

	t.Run("removes only the old link", func(t *testing.T) {
		dir := t.TempDir()
		other := filepath.Join(dir, "other")
		require.NoError(t, os.WriteFile(other, nil, 0o600))
		require.NoError(t, linkHost(dir, "app-0"))
		require.NoError(t, linkHost(dir, "app-1"))
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		require.Len(t, entries, 2)
		require.Equal(t, "app-1", entries[0].Name())
		require.FileExists(t, other)
	})

	t.Run("removes what a copy has made of a link", func(t *testing.T) {
		dir := t.TempDir()
		require.NoError(t, os.MkdirAll(filepath.Join(dir, "app-0", "copy"), 0o700))
		require.NoError(t, os.Mkdir(filepath.Join(dir, "backup"), 0o700))
		require.NoError(t, os.MkdirAll(filepath.Join(dir, replicasDir, "original"), 0o700))
		require.NoError(t, linkHost(dir, "app-0"))
		require.DirExists(t, filepath.Join(dir, "app-0", "original"))
		require.DirExists(t, filepath.Join(dir, "backup"))
	})

	t.Run("rejects unusable names", func(t *testing.T) {
		for _, host := range []string{"", ".", "..", "a/b", `a\b`, "LOCK", "lock", "NodeHost.ID", "dragonboat.ds", "Replicas"} {
			require.ErrorIs(t, checkHostName(host), ErrHostName, "%q", host)
		}
		require.NoError(t, checkHostName("app-0"))
	})
}

// prepared returns a directory that has its metadata files.
func prepared(t *testing.T) Dir {
	d := Dir{Path: filepath.Join(t.TempDir(), "raft"), Node: 1, Deployment: 77}
	require.NoError(t, d.Prepare(1))
	return d
}

// startDragonboat starts a NodeHost in d and closes it.
func startDragonboat(t *testing.T, d Dir) error {
	cfg := config.NodeHostConfig{
		DeploymentID:   d.Deployment,
		NodeHostID:     HostID(uint64(d.Node)).String(),
		NodeHostDir:    d.Path,
		RTTMillisecond: 100,
		RaftAddress:    testutil.ReserveAddrs(t, 1)[0],
	}
	cfg.Expert.LogDBFactory = raftlog.NewFactory(raftlog.Options{})
	cfg.Expert.LogDB.Shards = LogStores
	cfg.Expert.Engine = config.EngineConfig{ExecShards: 1, CommitShards: 1, ApplyShards: 1, SnapshotShards: 1, CloseShards: 1}
	cfg.Expert.NodeRegistryFactory = noRegistry{}
	host, err := dragonboat.NewNodeHost(cfg)
	if err == nil {
		host.Close()
	}
	return err
}

// noRegistry makes Dragonboat identify the node by its ID, as package raftnode does.
type noRegistry struct{ raftio.INodeRegistry }

func (r noRegistry) Create(string, uint64, config.TargetValidator) (raftio.INodeRegistry, error) {
	return r, nil
}
func (noRegistry) Close() error { return nil }

func readStatus(t testing.TB, dir string) raftpb.RaftDataStatus {
	content, err := readMetadataFile(dir, deploymentFile)
	require.NoError(t, err)
	var status raftpb.RaftDataStatus
	require.NoError(t, status.Unmarshal(content))
	return status
}

func TestMetadata(t *testing.T) {
	t.Run("written once", func(t *testing.T) {
		d := prepared(t)
		before, err := os.Stat(filepath.Join(d.Path, deploymentFile))
		require.NoError(t, err)
		require.NoError(t, d.Prepare(1))
		after, err := os.Stat(filepath.Join(d.Path, deploymentFile))
		require.NoError(t, err)
		require.True(t, os.SameFile(before, after))
	})

	t.Run("other deployment", func(t *testing.T) {
		d := prepared(t)
		d.Deployment = 9
		err := d.Prepare(1)
		require.ErrorIs(t, err, ErrCorrupt)
		require.ErrorContains(t, err, "deployment 77")
		require.ErrorContains(t, err, "9 is configured")
	})

	t.Run("other node", func(t *testing.T) {
		d := prepared(t)
		d.Node = 2
		err := d.Prepare(1)
		require.ErrorIs(t, err, ErrCorrupt)
		require.ErrorContains(t, err, "node 2 has")
	})

	t.Run("truncated", func(t *testing.T) {
		for _, name := range []string{deploymentFile, hostIDFile} {
			d := prepared(t)
			path := filepath.Join(d.Path, name)
			content, err := os.ReadFile(path)
			require.NoError(t, err)
			for size := range content {
				require.NoError(t, os.WriteFile(path, content[:size], 0o600))
				err := d.Prepare(1)
				require.ErrorIs(t, err, ErrCorrupt, "%d bytes", size)
				require.ErrorContains(t, err, path)
			}
		}
	})

	t.Run("bit flip", func(t *testing.T) {
		for _, name := range []string{deploymentFile, hostIDFile} {
			d := prepared(t)
			path := filepath.Join(d.Path, name)
			content, err := os.ReadFile(path)
			require.NoError(t, err)
			for i := range content {
				content[i] ^= 1
				require.NoError(t, os.WriteFile(path, content, 0o600))
				require.ErrorIs(t, d.Prepare(1), ErrCorrupt, "byte %d", i)
				content[i] ^= 1
			}
		}
	})

	t.Run("crash during the first start", func(t *testing.T) {
		d := prepared(t)
		path := filepath.Join(d.Path, hostIDFile)
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		// Simulate a crash while the temporary file is being written.
		require.NoError(t, os.Remove(path))
		require.NoError(t, os.WriteFile(path+".new", content[:3], 0o600))
		require.NoError(t, d.Prepare(1))
		again, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, content, again)
	})
}

// Our metadata files must match Dragonboat's, except for the host name and the
// address, which Dragonboat ignores when nodes have IDs.
func TestMetadata_MatchesDragonboat(t *testing.T) {
	own := prepared(t)
	d := own
	d.Path = t.TempDir()
	require.NoError(t, startDragonboat(t, d))

	theirs, ours := readStatus(t, d.Path), readStatus(t, own.Path)
	require.NotEmpty(t, theirs.Hostname)
	require.Empty(t, ours.Hostname)
	theirs.Hostname, theirs.Address = "", ""
	require.Equal(t, theirs, ours)

	engineID, err := os.ReadFile(filepath.Join(d.Path, hostIDFile))
	require.NoError(t, err)
	ownID, err := os.ReadFile(filepath.Join(own.Path, hostIDFile))
	require.NoError(t, err)
	require.Equal(t, engineID, ownID)
}

func TestMetadata_OtherSettings(t *testing.T) {
	for _, test := range []struct {
		name   string
		change func(*raftpb.RaftDataStatus)
		want   error
	}{
		{"host name", func(s *raftpb.RaftDataStatus) { s.Hostname = "some-other-host" }, ErrFormat},
		{"deployment ID", func(s *raftpb.RaftDataStatus) { s.DeploymentId++ }, ErrCorrupt},
		{"log store type", func(s *raftpb.RaftDataStatus) { s.LogdbType = "sharded-pebble" }, ErrFormat},
		{"log format", func(s *raftpb.RaftDataStatus) { s.BinVer = 99 }, ErrFormat},
		{"log store count", func(s *raftpb.RaftDataStatus) { s.LogdbShardCount = 16 }, ErrFormat},
		{"settings hash", func(s *raftpb.RaftDataStatus) { s.HardHash = 1 }, ErrFormat},
		{"registry", func(s *raftpb.RaftDataStatus) { s.AddressByNodeHostId = true }, ErrFormat},
	} {
		t.Run(test.name, func(t *testing.T) {
			d := prepared(t)
			status := readStatus(t, d.Path)
			test.change(&status)
			require.NoError(t, replaceMetadataFile(d.Path, deploymentFile, raftpb.MustMarshal(&status)))
			err := d.Prepare(1)
			if err == nil {
				err = Classify(d.Path, startDragonboat(t, d))
			}
			require.ErrorIs(t, err, test.want)
			require.ErrorContains(t, err, d.Path)
		})
	}
}

// These values are stored in data directories. A node with other values rejects
// its directory or panics under load.
func TestFrozenSettings(t *testing.T) {
	require.EqualValues(t, 1, LogStores)
	require.EqualValues(t, "palisade-raftlog", raftlog.Name)
	require.EqualValues(t, 0x50520001, raftlog.BinaryFormat)
	require.EqualValues(t, 4096, maxSessions)
	require.EqualValues(t, 48, entryBatch)
}
