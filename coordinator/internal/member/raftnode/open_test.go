package raftnode

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/lni/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftlog"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// stoppedNode returns a single node that has applied an entry and was stopped.
func stoppedNode(t *testing.T, options ...option) *peer {
	p := start(t, 1, options...).peers[1]
	p.send(1)
	p.stop()
	return p
}

func (p *peer) raftDir() string  { return filepath.Join(p.dir(), "raft") }
func (p *peer) storeDir() string { return filepath.Join(p.dir(), "store") }

// logDir returns the directory that Dragonboat passes to the log store.
func (p *peer) logDir() string {
	host, err := hostName()
	require.NoError(p.cluster.t, err)
	return filepath.Join(p.raftDir(), host, fmt.Sprintf("%020d", deployment))
}

// rewrite modifies the node's deployment metadata file.
func (p *peer) rewrite(change func(*raftpb.RaftDataStatus)) {
	status := readStatus(p.cluster.t, p.raftDir())
	change(&status)
	content, err := status.Marshal()
	require.NoError(p.cluster.t, err)
	require.NoError(p.cluster.t, os.Remove(filepath.Join(p.raftDir(), deploymentFile)))
	require.NoError(p.cluster.t, writeMetadataFile(p.raftDir(), deploymentFile, content))
}

func TestOpen_Errors(t *testing.T) {
	for _, test := range []struct {
		name   string
		change func(*raftpb.RaftDataStatus)
		want   error
	}{
		{"host name", func(s *raftpb.RaftDataStatus) { s.Hostname = "some-other-host" }, ErrHostChanged},
		{"deployment ID", func(s *raftpb.RaftDataStatus) { s.DeploymentId++ }, ErrDeployment},
		{"log store type", func(s *raftpb.RaftDataStatus) { s.LogdbType = "sharded-pebble" }, ErrLogStore},
		{"log format", func(s *raftpb.RaftDataStatus) { s.BinVer = 99 }, ErrLogStore},
		{"log store count", func(s *raftpb.RaftDataStatus) { s.LogdbShardCount = 16 }, ErrEngineSettings},
		{"settings hash", func(s *raftpb.RaftDataStatus) { s.HardHash = 1 }, ErrEngineSettings},
		{"registry", func(s *raftpb.RaftDataStatus) { s.AddressByNodeHostId = true }, ErrEngineSettings},
	} {
		simulate(t, test.name, func(t *testing.T) {
			p := stoppedNode(t)
			original := readStatus(t, p.raftDir())
			p.rewrite(test.change)
			err := p.start()
			require.ErrorIs(t, err, test.want)
			require.ErrorContains(t, err, p.raftDir())
			// Nothing is left running or locked.
			p.rewrite(func(s *raftpb.RaftDataStatus) { *s = original })
			require.NoError(t, p.start())
			p.send(1)
		})
	}

	simulate(t, "other node", func(t *testing.T) {
		p := stoppedNode(t)
		p.cluster.change = func(cfg *Config) { cfg.Node = 2 }
		require.ErrorIs(t, p.start(), ErrIdentity)
	})

	t.Run("directory of Dragonboat's default log store", func(t *testing.T) {
		p := start(t, 1).peers[1]
		hostConfig := bareHostConfig(p.node.cfg)
		hostConfig.Expert.LogDBFactory, hostConfig.Expert.LogDB = nil, config.GetTinyMemLogDBConfig()
		hostConfig.Expert.LogDB.Shards = logStores
		p.stop()
		require.NoError(t, errors.Join(os.RemoveAll(p.raftDir()), os.RemoveAll(p.storeDir())))
		require.NoError(t, os.MkdirAll(filepath.Join(p.raftDir(), replicasDir), 0o700))
		host, err := hostName()
		require.NoError(t, err)
		require.NoError(t, linkHost(p.raftDir(), host))
		started, err := dragonboat.NewNodeHost(hostConfig)
		require.NoError(t, err)
		started.Close()

		p.rewrite(func(s *raftpb.RaftDataStatus) { s.Hostname = "" })
		err = p.start()
		require.ErrorIs(t, err, ErrLogStore)
		require.ErrorContains(t, err, p.raftDir()+` was written by log store "sharded-pebble" of format 100, this version writes "palisade-raftlog"`)

		p.rewrite(func(s *raftpb.RaftDataStatus) { s.LogdbType, s.BinVer = raftlog.Name, raftlog.BinaryFormat })
		err = p.start()
		require.ErrorIs(t, err, ErrLogStore, "the log's files must be checked as well")
		var format *raftlog.FormatError
		require.ErrorAs(t, err, &format)
		require.Contains(t, format.Found, "sharded")
	})

	simulate(t, "log in use", func(t *testing.T) {
		p := stoppedNode(t)
		other, err := raftlog.NewFactory(raftlog.Options{}).Create(config.NodeHostConfig{}, nil, []string{p.logDir()}, nil)
		require.NoError(t, err)
		err = p.start()
		require.ErrorIs(t, err, ErrLocked)
		require.ErrorContains(t, err, p.logDir())
		require.NoError(t, other.Close())
		require.NoError(t, p.start())
		p.send(1)
	})

	simulate(t, "corrupt log", func(t *testing.T) {
		p := stoppedNode(t)
		manifests, err := filepath.Glob(filepath.Join(p.logDir(), raftlog.DirName, "MANIFEST-*"))
		require.NoError(t, err)
		require.NotEmpty(t, manifests)
		for _, path := range manifests {
			bad, err := os.ReadFile(path)
			require.NoError(t, err)
			bad[10] ^= 1 // in its first record
			require.NoError(t, os.WriteFile(path, bad, 0o600))
		}
		err = p.start()
		require.ErrorIs(t, err, ErrCorrupt)
		require.ErrorContains(t, err, p.logDir())
	})

	t.Run("panic swallowed by Dragonboat", func(t *testing.T) {
		p := stoppedNode(t)
		p.cluster.change = func(cfg *Config) { cfg.Network = panickingNetwork{} }
		err := p.start()
		require.ErrorIs(t, err, ErrEngine)
		require.ErrorContains(t, err, "failed without an error")
		p.cluster.change = func(*Config) {}
		require.NoError(t, p.start(), "nothing is left running or locked")
		p.send(1)
	})

	simulate(t, "malformed state", func(t *testing.T) {
		p := stoppedNode(t)
		store, err := pebblestore.Open(p.storeDir(), pebblestore.Options{})
		require.NoError(t, err)
		state, err := store.ReplicaState(1, 1)
		require.NoError(t, err)
		require.NoError(t, state.Commit([]statemachine.Record{{Key: []byte("?"), Value: []byte("?")}}))
		require.NoError(t, store.Close())
		require.ErrorIs(t, p.start(), statemachine.ErrMalformed)
	})

	simulate(t, "closed store", func(t *testing.T) {
		p := stoppedNode(t)
		p.cluster.change = func(cfg *Config) { _ = cfg.Store.Close() }
		require.ErrorIs(t, p.start(), pebblestore.ErrClosed)
	})
}

// panickingNetwork panics with a value that is not an error when Dragonboat starts its transport.
type panickingNetwork struct{ Network }

func (panickingNetwork) HandleRaft(receive func(*transport.Stream, string, []byte) error) {
	if receive != nil {
		panic("not an error")
	}
}

func TestOpen_RejectsSettingsFile(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	for _, name := range []string{"dragonboat-soft-settings.json", "dragonboat-hard-settings.json"} {
		require.NoError(t, os.WriteFile(name, []byte("{}"), 0o600))
		_, err := Open(validConfig())
		require.ErrorIs(t, err, ErrStraySettings)
		require.ErrorContains(t, err, filepath.Join(dir, name))
		require.NoError(t, os.Remove(name))
	}
	require.NoError(t, checkWorkingDirectory())
}

func TestOpen_LogAndStoreConsistency(t *testing.T) {
	simulate(t, "Raft directory lost", func(t *testing.T) {
		p := stoppedNode(t)
		require.NoError(t, os.RemoveAll(p.raftDir()))
		p.cluster.change = func(cfg *Config) { cfg.Started = 1 }
		err := p.start()
		require.ErrorIs(t, err, ErrTorn)
		require.ErrorContains(t, err, "has no log")
		require.NoDirExists(t, p.raftDir())
	})

	simulate(t, "log lost", func(t *testing.T) {
		p := stoppedNode(t)
		require.NoError(t, os.RemoveAll(filepath.Join(p.raftDir(), replicasDir)))
		err := p.start()
		require.ErrorIs(t, err, ErrTorn)
		require.ErrorContains(t, err, "has no log")
	})

	simulate(t, "store lost after compaction", func(t *testing.T) {
		c := start(t, 1, shortLog())
		p := c.peers[1]
		p.compactLog()
		p.stop()
		require.NoError(t, os.RemoveAll(p.storeDir()))
		err := p.start()
		require.ErrorIs(t, err, ErrTorn)
		require.ErrorContains(t, err, "applied up to index 0")
	})

	simulate(t, "store lost after snapshot install", func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		p := c.other(leader)
		p.stop()
		leader.compactLog()
		require.NoError(t, p.start())
		p.send(1)
		require.NotZero(t, p.node.Stats(1).SnapshotsInstalled)
		p.stop()
		require.NoError(t, os.RemoveAll(p.storeDir()))
		require.ErrorIs(t, p.start(), ErrTorn)
	})

	simulate(t, "store rebuilt from a complete log", func(t *testing.T) {
		c := start(t, 1)
		p := c.peers[1]
		for i := range 20 {
			p.acquire(1, fmt.Sprintf("key-%d", i), time.Hour)
		}
		dump := p.read(1)
		p.stop()
		require.NoError(t, os.RemoveAll(p.storeDir()))
		require.NoError(t, p.start())
		require.Equal(t, dump, p.read(1))
	})

	t.Run("snapshot received but not installed", func(t *testing.T) {
		dir := t.TempDir()
		tail := filepath.Join("00000000000000000077", "snapshot-part-1", "snapshot-1-1", "snapshot-0000000000000010", "s.gbsnap")
		path := filepath.Join(dir, replicasDir, tail)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, make([]byte, 2000), 0o600))
		received := raftpb.Snapshot{
			Index: 16, OnDiskIndex: 16, FileSize: 0,
			Filepath: filepath.Join("/elsewhere/former-host", tail),
		}
		hasState, err := snapshotHasState(dir, received)
		require.NoError(t, err)
		require.True(t, hasState)

		require.NoError(t, os.WriteFile(path, make([]byte, stubBytes), 0o600))
		hasState, err = snapshotHasState(dir, received)
		require.NoError(t, err)
		require.False(t, hasState)

		received.Dummy = true // a local snapshot
		hasState, err = snapshotHasState(dir, received)
		require.NoError(t, err)
		require.False(t, hasState)

		require.NoError(t, os.Remove(path))
		received.Dummy = false
		_, err = snapshotHasState(dir, received)
		require.ErrorIs(t, err, os.ErrNotExist)
	})
}

// Dragonboat's fcntl lock only excludes other processes, so a child process takes
// it.
func TestOpen_DirectoryLocked(t *testing.T) {
	const variable = "RAFTNODE_TEST_LOCK"
	if path := os.Getenv(variable); path != "" {
		file, err := vfs.Default.Lock(path)
		require.NoError(t, err)
		fmt.Println("locked")
		_, _ = io.Copy(io.Discard, os.Stdin) // hold the lock until stdin closes
		require.NoError(t, file.Close())
		return
	}
	p := stoppedNode(t)
	other := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	other.Env = append(os.Environ(), variable+"="+filepath.Join(p.raftDir(), "LOCK"))
	stdin, err := other.StdinPipe()
	require.NoError(t, err)
	stdout, err := other.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, other.Start())
	line, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "locked\n", line)

	require.ErrorIs(t, p.start(), ErrLocked)

	require.NoError(t, stdin.Close())
	require.NoError(t, other.Wait())
	require.NoError(t, p.start())
	p.send(1)
}

func TestStartError_WrapsCause(t *testing.T) {
	cause := errors.New("not the owner of the data directory")
	err := startError("d", cause)
	require.ErrorIs(t, err, ErrIdentity)
	require.ErrorIs(t, err, cause)
	cause = errors.New("something new")
	err = startError("d", cause)
	require.ErrorIs(t, err, ErrEngine)
	require.ErrorIs(t, err, cause)
	require.ErrorContains(t, err, "d: something new")
}

// bareHostConfig returns the configuration of a NodeHost that runs no replica.
func bareHostConfig(cfg Config) config.NodeHostConfig {
	return cfg.hostConfig(newListener(nil), newTestTransport(cfg, nil))
}
