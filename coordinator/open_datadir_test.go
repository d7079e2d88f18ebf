package coordinator_test

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport"
)

// This file holds the data directory and environment cases of
// TestOpen_FailsWithoutSideEffects.

// withDir sets Config.Dir to a path that choose creates in a scratch directory.
func withDir(choose func(t *testing.T, dir string) string) func(*testing.T, *openArgs) func() {
	return func(t *testing.T, args *openArgs) func() {
		dir := filepath.Join(args.root, "scratch")
		require.NoError(t, os.Mkdir(dir, 0o700))
		args.cfg.Dir = choose(t, dir)
		return func() { require.NoError(t, os.RemoveAll(dir)) }
	}
}

var invalidPaths = []openCase{
	{name: "file", wantErr: syscall.ENOTDIR, wantText: []string{"/file: not a directory"}, prepare: withDir(func(t *testing.T, dir string) string {
		return createFile(t, dir, "file")
	})},
	{name: "parent is a file", wantErr: syscall.ENOTDIR, wantText: []string{"/file/below: not a directory"}, prepare: withDir(func(t *testing.T, dir string) string {
		return filepath.Join(createFile(t, dir, "file"), "below")
	})},
	{name: "symlink to a file", wantErr: syscall.ENOTDIR, wantText: []string{"/link: not a directory"}, prepare: withDir(func(t *testing.T, dir string) string {
		link := filepath.Join(dir, "link")
		require.NoError(t, os.Symlink(createFile(t, dir, "file"), link))
		return link
	})},
	{name: "symlink loop", wantErr: syscall.ELOOP, wantText: []string{"/link"}, prepare: withDir(func(t *testing.T, dir string) string {
		link := filepath.Join(dir, "link")
		require.NoError(t, os.Symlink(link, link))
		return link
	})},
	{name: "name too long", wantErr: syscall.ENAMETOOLONG, wantText: []string{"file name too long"}, prepare: withDir(func(_ *testing.T, dir string) string {
		return filepath.Join(dir, strings.Repeat("n", 4096))
	})},
	{name: "NUL in name", wantErr: syscall.EINVAL, wantText: []string{"invalid argument"}, prepare: withDir(func(_ *testing.T, dir string) string {
		return filepath.Join(dir, "no\x00de")
	})},
	{name: "in use", wantErr: member.ErrDirectoryInUse, wantText: []string{"DIR"}, prepare: inUse(func(*openArgs) {}), opensLog: true},
	{name: "in use through a symlink", wantErr: member.ErrDirectoryInUse, wantText: []string{"/link"}, opensLog: true, prepare: func(t *testing.T, args *openArgs) func() {
		link := filepath.Join(t.TempDir(), "link")
		require.NoError(t, os.Symlink(args.cfg.Dir, link))
		return inUse(func(args *openArgs) { args.cfg.Dir = link })(t, args)
	}},
}

func createFile(t *testing.T, dir, name string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	require.NoError(t, os.WriteFile(path, []byte("content"), 0o600))
	return path
}

// inUse keeps a node running in the directory and applies change to the second
// Open.
func inUse(change func(*openArgs)) func(*testing.T, *openArgs) func() {
	return func(t *testing.T, args *openArgs) func() {
		c, err := member.Open(args.ctx, args.cfg)
		require.NoError(t, err)
		if len(args.cfg.Seeds) == 0 {
			settle(t, c)
		}
		change(args)
		return func() { require.NoError(t, c.Close()) }
	}
}

func mismatchCase(name string, change func(*member.Config), wantText ...string) openCase {
	return openCase{name: name, wantText: append(wantText, "DIR"), prepare: withConfig(change), mismatch: true}
}

var mismatchedConfigs = []openCase{
	mismatchCase("Cluster", func(c *member.Config) { c.Cluster = "reports" },
		"cluster", "billing", "reports"),
	{name: "no Seeds", wantErr: coordinator.ErrInvalid, wantText: []string{"the cluster has 3 members"}, prepare: func(_ *testing.T, args *openArgs) func() {
		args.cfg.Seeds, args.cfg.Listen = nil, ""
		args.cfg.Size = 1
		return func() {}
	}},
}

// replaceFile overwrites a file in the data directory.
func replaceFile(name, file, content string, wantErr error, opensLog bool, wantText ...string) openCase {
	return openCase{name: name, wantErr: wantErr, wantText: append(wantText, "DIR"), opensLog: opensLog, prepare: func(t *testing.T, args *openArgs) func() {
		path := filepath.Join(protocoltest.StorePath(args.cfg.Dir), filepath.FromSlash(file))
		original, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		return func() { require.NoError(t, os.WriteFile(path, original, 0o600)) }
	}}
}

func logStoreDir(t *testing.T, dir string) string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(protocoltest.StorePath(dir), "raft", "replicas", "*", "raftlog"))
	require.NoError(t, err)
	require.Len(t, found, 1)
	return found[0]
}

// corruptManifest flips a bit in the manifest of a Pebble database.
func corruptManifest(name string, locate func(t *testing.T, dir string) string, wantText ...string) openCase {
	return openCase{name: name, wantErr: member.ErrDirectoryCorrupt, wantText: wantText, prepare: func(t *testing.T, args *openArgs) func() {
		manifests, err := filepath.Glob(filepath.Join(locate(t, args.cfg.Dir), "MANIFEST-*"))
		require.NoError(t, err)
		require.NotEmpty(t, manifests)
		path := manifests[len(manifests)-1]
		original, err := os.ReadFile(path)
		require.NoError(t, err)
		bad := append([]byte(nil), original...)
		bad[10] ^= 1 // in the first record
		require.NoError(t, os.WriteFile(path, bad, 0o600))
		return func() { require.NoError(t, os.WriteFile(path, original, 0o600)) }
	}}
}

// wrongFileType replaces a file with a directory or vice versa.
func wrongFileType(name, file string, wantErr error, opensLog bool, create func(path string) error) openCase {
	return openCase{name: name, wantErr: wantErr, wantText: []string{"DIR/", filepath.Base(file)}, opensLog: opensLog, prepare: func(t *testing.T, args *openArgs) func() {
		path := filepath.Join(protocoltest.StorePath(args.cfg.Dir), file)
		backup := filepath.Join(t.TempDir(), "backup")
		require.NoError(t, os.Rename(path, backup))
		require.NoError(t, create(path))
		return func() {
			require.NoError(t, os.Remove(path))
			require.NoError(t, os.Rename(backup, path))
		}
	}}
}

func makeDir(path string) error  { return os.Mkdir(path, 0o700) }
func makeFile(path string) error { return os.WriteFile(path, []byte("content"), 0o600) }

var corruptFiles = []openCase{
	replaceFile("newer format", "identity.json", `{"format_version":2}`, member.ErrDirectoryFormat, false, "format 2"),
	replaceFile("empty identity", "identity.json", "", member.ErrDirectoryCorrupt, false, "identity.json"),
	replaceFile("corrupt Dragonboat marker", "raft/dragonboat.ds", "0123456789", member.ErrDirectoryCorrupt, false, "dragonboat.ds: checksum"),
	wrongFileType("lock file is a directory", "../palisade.lock", syscall.EISDIR, false, makeDir),
	wrongFileType("identity is a directory", "identity.json", syscall.EISDIR, false, makeDir),
	wrongFileType("raft is a file", "raft", syscall.ENOTDIR, false, makeFile),
	corruptManifest("corrupt log store", logStoreDir, "DIR/", "raftlog"),
	{name: "missing log", wantErr: member.ErrDirectoryCorrupt, wantText: []string{"DIR", "has no log"}, prepare: func(t *testing.T, args *openArgs) func() {
		path, backup := filepath.Join(protocoltest.StorePath(args.cfg.Dir), "raft"), filepath.Join(t.TempDir(), "raft")
		require.NoError(t, os.Rename(path, backup))
		return func() { require.NoError(t, os.Rename(backup, path)) }
	}},
}

var environmentConflicts = []openCase{
	{name: "port in use", wantErr: transport.ErrAddressInUse, wantText: []string{"127.0.0.1:"}, prepare: func(t *testing.T, args *openArgs) func() {
		return occupyPort(t, args.cfg.Listen)
	}},
	{name: "port in use, wildcard listener", wantErr: syscall.EADDRINUSE, wantText: []string{"address in use"}, prepare: func(t *testing.T, args *openArgs) func() {
		args.cfg.Listen = ""
		// Occupy the wildcard address itself, because macOS allows it beside 127.0.0.1.
		_, port, err := net.SplitHostPort(args.cfg.Seeds[0])
		require.NoError(t, err)
		return occupyPort(t, ":"+port)
	}},
	{name: "port and directory in use", wantErr: transport.ErrAddressInUse, wantText: []string{"directory in use", "DIR"}, opensLog: true, prepare: inUse(func(*openArgs) {})},
	{name: "non-local address", wantErr: syscall.EADDRNOTAVAIL, wantText: []string{`"192.0.2.1:7400"`}, prepare: withConfig(func(c *member.Config) {
		c.Listen = "192.0.2.1:7400"
	})},
	{name: "Dragonboat soft settings file", wantErr: raftdir.ErrStraySettings, wantText: []string{"/dragonboat-soft-settings.json: remove it"}, prepare: func(t *testing.T, _ *openArgs) func() {
		return inWorkingDirectory(t, "dragonboat-soft-settings.json")
	}},
	{name: "Dragonboat hard settings file", wantErr: raftdir.ErrStraySettings, wantText: []string{"/dragonboat-hard-settings.json: remove it"}, prepare: func(t *testing.T, _ *openArgs) func() {
		return inWorkingDirectory(t, "dragonboat-hard-settings.json")
	}},
}

func occupyPort(t *testing.T, address string) (undo func()) {
	t.Helper()
	listener, err := net.Listen("tcp", address)
	require.NoError(t, err)
	return func() { require.NoError(t, listener.Close()) }
}

// inWorkingDirectory changes to a temporary directory and creates a file there.
func inWorkingDirectory(t *testing.T, name string) (remove func()) {
	t.Helper()
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile(name, []byte("{}"), 0o600))
	return func() { require.NoError(t, os.Remove(name)) }
}
