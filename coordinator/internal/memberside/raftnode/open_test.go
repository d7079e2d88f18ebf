package raftnode

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// stoppedNode returns a single node that has applied an entry and was stopped.
func stoppedNode(t *testing.T, options ...option) *peer {
	p := start(t, 1, options...).peers[1]
	p.send(1)
	p.stop()
	return p
}

func (p *peer) raftDir() string { return filepath.Join(p.dir(), "raft") }

// logDir returns the directory that Dragonboat passes to the log store.
func (p *peer) logDir() string {
	host, err := os.Hostname()
	require.NoError(p.cluster.t, err)
	return filepath.Join(p.raftDir(), host, fmt.Sprintf("%020d", deployment))
}

func TestOpen_Errors(t *testing.T) {
	simulate(t, "other node", func(t *testing.T) {
		p := stoppedNode(t)
		p.cluster.change = func(cfg *Config) { cfg.Node = 2 }
		require.ErrorIs(t, p.start(), raftdir.ErrCorrupt)
	})

	simulate(t, "log in use", func(t *testing.T) {
		p := stoppedNode(t)
		other, err := raftlog.NewFactory(raftlog.Options{}).Create(config.NodeHostConfig{}, nil, []string{p.logDir()}, nil)
		require.NoError(t, err)
		err = p.start()
		require.ErrorIs(t, err, raftdir.ErrLocked)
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
		require.ErrorIs(t, err, raftdir.ErrCorrupt)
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
}

// panickingNetwork panics with a value that is not an error when Dragonboat starts its transport.
type panickingNetwork struct{ Network }

func (panickingNetwork) HandleRaft(receive func(*netstream.Stream, string, []byte) error) {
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
		require.ErrorIs(t, err, raftdir.ErrStraySettings)
		require.ErrorContains(t, err, filepath.Join(dir, name))
		require.NoError(t, os.Remove(name))
	}
	require.NoError(t, raftdir.Preflight())
}

func TestOpen_MissingLog(t *testing.T) {
	simulate(t, "Raft directory lost", func(t *testing.T) {
		p := stoppedNode(t)
		require.NoError(t, os.RemoveAll(p.raftDir()))
		p.cluster.change = func(cfg *Config) { cfg.Started = 1 }
		err := p.start()
		require.ErrorIs(t, err, raftdir.ErrCorrupt)
		require.ErrorContains(t, err, "has no log")
		require.NoDirExists(t, p.raftDir())
	})

	simulate(t, "log lost", func(t *testing.T) {
		p := stoppedNode(t)
		require.NoError(t, os.RemoveAll(filepath.Join(p.raftDir(), "replicas")))
		p.cluster.change = func(cfg *Config) { cfg.Started = 1 }
		err := p.start()
		require.ErrorIs(t, err, raftdir.ErrCorrupt)
		require.ErrorContains(t, err, "has no log")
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

	require.ErrorIs(t, p.start(), raftdir.ErrLocked)

	require.NoError(t, stdin.Close())
	require.NoError(t, other.Wait())
	require.NoError(t, p.start())
	p.send(1)
}

func TestStartError_WrapsCause(t *testing.T) {
	cause := errors.New("not the owner of the data directory")
	err := startError("d", cause)
	require.ErrorIs(t, err, raftdir.ErrCorrupt)
	require.ErrorIs(t, err, cause)
	cause = errors.New("something new")
	err = startError("d", cause)
	require.ErrorIs(t, err, ErrEngine)
	require.ErrorIs(t, err, cause)
	require.ErrorContains(t, err, "d: something new")
}

// The sizes of the parts of a snapshot file that surround its blocks.
const (
	snapshotHeaderBytes  = 1024
	snapshotTrailerBytes = 16
)

// snapshotPath returns the file of the only snapshot of an idle or stopped node.
func (p *peer) snapshotPath() string {
	paths, err := filepath.Glob(filepath.Join(p.logDir(), "*/*/*/*"+snapshotSuffix))
	require.NoError(p.cluster.t, err)
	require.Len(p.cluster.t, paths, 1)
	return paths[0]
}

// editBlock changes the payload of a snapshot file that has one block, and corrects its checksum.
func editBlock(file []byte, edit func(payload []byte)) []byte {
	end := len(file) - snapshotTrailerBytes - crc32.Size
	payload := file[snapshotHeaderBytes:end]
	edit(payload)
	binary.BigEndian.PutUint32(file[end:], crc32.ChecksumIEEE(payload))
	return file
}

func TestOpen_DamagedSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := start(t, 1, shortLog()).first()
		p.compactLog()
		want := p.read(1)
		time.Sleep(election)
		dir := p.node.cfg.dir()
		p.stop()
		path := p.snapshotPath()
		intact, err := os.ReadFile(path)
		require.NoError(t, err)
		requireCorrupt := func() {
			require.ErrorIs(t, dir.Verify(nil), raftdir.ErrCorrupt)
			require.ErrorIs(t, p.start(), raftdir.ErrCorrupt)
			// Dragonboat would read the file with a bare panic, if the damage occurred later.
			failure := newFailure()
			file, err := newEngineFS(nil, failure).Open(path)
			require.NoError(t, err)
			_, err = io.ReadAll(file)
			require.ErrorIs(t, err, raftdir.ErrCorrupt)
			require.Equal(t, err, failure.err())
		}

		for _, size := range []int{0, snapshotHeaderBytes, len(intact) - 1} {
			require.NoError(t, os.WriteFile(path, intact[:size], 0o600))
			requireCorrupt()
		}
		for _, offset := range []int{1, snapshotHeaderBytes, len(intact) - snapshotTrailerBytes, len(intact) - 1} {
			data := bytes.Clone(intact)
			data[offset] ^= 0xff
			require.NoError(t, os.WriteFile(path, data, 0o600))
			requireCorrupt()
		}
		require.NoError(t, os.Remove(path))
		requireCorrupt()

		malformed := editBlock(bytes.Clone(intact), func(payload []byte) { payload[len(payload)-1] ^= 1 })
		require.NoError(t, os.WriteFile(path, malformed, 0o600))
		require.ErrorIs(t, p.start(), statemachine.ErrMalformed)

		require.NoError(t, os.WriteFile(path, intact, 0o600))
		require.NoError(t, dir.Verify(nil))
		require.NoError(t, p.start())
		require.Equal(t, want, p.read(1))
		require.Zero(t, p.node.Stats(1).SnapshotsInstalled, "the snapshot was loaded twice")
		p.stop()

		flag := filepath.Join(filepath.Dir(p.snapshotPath()), "dragonboat.snapshot.message")
		require.NoError(t, os.WriteFile(flag, []byte("damaged content"), 0o600))
		require.ErrorIs(t, dir.Verify(nil), raftdir.ErrCorrupt)
	})
}
