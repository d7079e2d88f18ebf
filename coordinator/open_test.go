package coordinator_test

import (
	"context"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

// openCase is a way to make Open fail on a data directory that is otherwise valid.
type openCase struct {
	name string
	// prepare introduces the fault. It returns a function that undoes any change to
	// the file system or network, or nil.
	prepare  func(t *testing.T, args *openArgs) (undo func())
	wantErr  error
	wantText []string // substrings of the error; DIR is replaced by the data directory
	// opensLog is set if the log is opened, which increments the incarnation
	// and may rewrite their files.
	opensLog bool
	// mismatch is set if the error is a *MismatchError instead of wantErr.
	mismatch bool
}

// openArgs holds the arguments of Open.
type openArgs struct {
	ctx  context.Context
	root string // temporary directory that contains cfg.Dir
	cfg  member.Config
}

func withConfig(change func(*member.Config)) func(*testing.T, *openArgs) func() {
	return func(_ *testing.T, args *openArgs) func() {
		change(&args.cfg)
		return nil
	}
}

func singleNodeArgs(t *testing.T) openArgs {
	root := t.TempDir()
	return openArgs{context.Background(), root, member.Config{Dir: filepath.Join(root, "parent", "node"), Storage: member.Persistent, Size: 1, Groups: 2}}
}

// memberArgs configures one of three members. Its peers never run.
func memberArgs(t *testing.T) openArgs {
	args := singleNodeArgs(t)
	args.cfg.Cluster, args.cfg.TLS = "billing", transport.Insecure
	args.cfg.Seeds = testutil.ReserveAddrs(t, 3)
	args.cfg.Size = 0
	args.cfg.Listen = args.cfg.Seeds[0]
	args.cfg.ElectionTimeout = member.DefaultSingleNodeElectionTimeout
	return args
}

// bootstrappedArgs is like memberArgs, but the cluster has run before.
func bootstrappedArgs(t *testing.T) openArgs {
	args := memberArgs(t)
	c := harness.New(t, 3, locktest.WithConfig(func(node int, cfg *member.Config) {
		if cfg.Cluster = args.cfg.Cluster; node == 1 {
			cfg.Dir = args.cfg.Dir
		}
		cfg.Seeds = args.cfg.Seeds
		cfg.Advertise = cfg.Seeds[node-1]
	}))
	for _, n := range c.Nodes() {
		n.Kill()
	}
	return args
}

// openAndClose opens and closes the node and returns its incarnation.
func (args openArgs) openAndClose(t *testing.T) uint64 {
	t.Helper()
	c, err := member.Open(args.ctx, args.cfg)
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	if len(args.cfg.Seeds) == 0 {
		settle(t, c)
	}
	return c.Status().Member.Incarnation
}

// settle commits a batch in every group of a single node, after which the node
// writes nothing more.
func settle(t *testing.T, c *coordinator.Coordinator) {
	t.Helper()
	set, err := c.AcquireAll(harness.Context(t), []string{"a", "b", "c", "d", "e", "f", "g", "h"})
	require.NoError(t, err)
	for _, g := range c.Status().Groups {
		require.NotZero(t, g.Leases, "group %d", g.Group)
	}
	require.NoError(t, set.Release(harness.Context(t)))
}

// run checks that Open fails without changing files or leaking goroutines, and
// succeeds once the fault is undone. It takes and returns the latest incarnation.
func (tc openCase) run(t *testing.T, good openArgs, last uint64) uint64 {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	bad := good
	undo := tc.prepare(t, &bad)
	if undo != nil {
		undo = sync.OnceFunc(undo)
		defer undo() // a failure must not affect later cases
	}
	before := readTree(t, good.root, tc.opensLog)
	c, err := member.Open(bad.ctx, bad.cfg)
	if err == nil {
		require.NoError(t, c.Close())
		require.FailNow(t, "Open succeeded")
	}
	require.Nil(t, c)
	require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
	if tc.mismatch {
		var mismatch *member.MismatchError
		require.ErrorAs(t, err, &mismatch)
	} else {
		require.ErrorIs(t, err, tc.wantErr)
	}
	for _, text := range tc.wantText {
		assert.ErrorContains(t, err, strings.ReplaceAll(text, "DIR", good.cfg.Dir))
	}
	require.Equal(t, before, readTree(t, good.root, tc.opensLog))
	if undo == nil {
		return last
	}
	undo()
	last++
	if tc.opensLog {
		last++
	}
	require.Equal(t, last, good.openAndClose(t))
	return last
}

// readTree returns the mode and content of every file under root. If opensLog
// is set, it skips the log and the identity file.
func readTree(t *testing.T, root string, opensLog bool) map[string]string {
	t.Helper()
	all := make(map[string]string)
	require.NoError(t, filepath.Walk(root, func(path string, info os.FileInfo, err error) error {
		if err != nil {
			return err
		}
		name, _ := filepath.Rel(root, path)
		switch base := filepath.Base(path); {
		case opensLog && base == "raftlog" && info.IsDir():
			return filepath.SkipDir
		case opensLog && base == "identity.json":
		case info.Mode().IsRegular():
			content, err := os.ReadFile(path)
			all[name] = fmt.Sprint(info.Mode(), " ", string(content))
			return err
		case info.Mode()&os.ModeSymlink != 0:
			target, err := os.Readlink(path)
			all[name] = fmt.Sprint(info.Mode(), " ", target)
			return err
		default:
			all[name] = info.Mode().String()
		}
		return nil
	}))
	return all
}

func TestOpen_FailsWithoutSideEffects(t *testing.T) {
	for _, suite := range []struct {
		name  string
		good  func(*testing.T) openArgs
		cases []openCase
	}{
		{"single node config", singleNodeArgs, invalidSingleNodeConfigs},
		{"member config", memberArgs, invalidMemberConfigs},
		{"path", singleNodeArgs, invalidPaths},
		{"mismatch", bootstrappedArgs, mismatchedConfigs},
		{"files", singleNodeArgs, corruptFiles},
		{"environment", memberArgs, environmentConflicts},
	} {
		t.Run(suite.name, func(t *testing.T) {
			good := suite.good(t)
			last := good.openAndClose(t)
			for _, tc := range suite.cases {
				run := func(t *testing.T) { last = tc.run(t, good, last) }
				t.Run(tc.name, func(t *testing.T) {
					if usesSockets := len(good.cfg.Seeds) > 0; usesSockets {
						run(t)
					} else {
						synctest.Test(t, run)
					}
				})
			}
			require.Equal(t, last+1, good.openAndClose(t))
		})
	}
}

func TestOpen_CertificateWithNodeID(t *testing.T) {
	files := tlstest.NewCA(t).Issue(t, t.TempDir(), tlstest.CertSpec{URIs: []string{"palisade://billing/1"}})
	dir := filepath.Join(t.TempDir(), "data")
	_, err := member.Open(context.Background(), member.Config{
		Dir: dir, Storage: member.Persistent, Cluster: "billing", Seeds: []string{"a:7400"}, TLS: files,
	})
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	require.ErrorContains(t, err, "palisade://billing/1")
	require.ErrorContains(t, err, "issue one for palisade://billing/member")
	require.NoDirExists(t, dir)
}

// A single node has no peers that could detect its missing Raft state, so Open
// must detect it.
func TestOpen_SingleNodeWithMissingStores(t *testing.T) {
	dir := t.TempDir()
	cfg := member.Config{Dir: dir, Size: 1}
	c, err := member.Open(context.Background(), cfg)
	require.NoError(t, err)
	require.NoError(t, c.Close())
	require.NoError(t, os.RemoveAll(filepath.Join(protocoltest.StorePath(dir), "raft")))
	_, err = member.Open(context.Background(), cfg)
	require.ErrorIs(t, err, member.ErrDirectoryCorrupt)
	require.ErrorContains(t, err, dir)
	require.NotContains(t, err.Error(), "empty the directory", "that would repeat tokens")
}

func TestOpen_AfterMoveThatFollowsLinks(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs cp")
	}
	runJob := func(dir string) (ran bool) {
		synctest.Test(t, func(t *testing.T) {
			c, err := member.Open(t.Context(), member.Config{Dir: dir, Size: 1})
			require.NoError(t, err)
			defer c.Close()
			ran, err = c.TryDo(t.Context(), "job", func(context.Context, *coordinator.Lease) error { return nil }, coordinator.WithMinHold(time.Hour))
			require.NoError(t, err)
		})
		return ran
	}
	original := t.TempDir()
	moved := filepath.Join(t.TempDir(), "moved")
	require.True(t, runJob(original))
	require.False(t, runJob(original)) // the restart writes a table, so the log is not empty without its write-ahead logs
	require.NoError(t, exec.Command("cp", "-RL", original, moved).Run())
	require.False(t, runJob(moved), "the minimum hold was lost")

	// If the replicas were not copied in full, the directory that the link has become must not be
	// deleted.
	logFiles := []string{"replicas/*/raftlog/*.log", "replicas/*/raftlog/SYNCED"} // the write-ahead logs, and their lengths
	truncate := func(path string) error { return os.Truncate(path, 0) }
	for _, tc := range []struct {
		patterns []string
		damage   func(path string) error
	}{
		{[]string{"replicas"}, os.RemoveAll},
		{logFiles, os.Remove},
		{logFiles, truncate},
	} {
		interrupted := filepath.Join(t.TempDir(), "interrupted")
		require.NoError(t, exec.Command("cp", "-RL", original, interrupted).Run())
		raftDir := filepath.Join(protocoltest.StorePath(interrupted), "raft")
		for _, pattern := range tc.patterns {
			paths, err := filepath.Glob(filepath.Join(raftDir, pattern))
			require.NoError(t, err)
			require.NotEmpty(t, paths)
			for _, path := range paths {
				require.NoError(t, tc.damage(path))
			}
		}
		_, err := member.Open(t.Context(), member.Config{Dir: interrupted, Size: 1})
		require.ErrorIs(t, err, member.ErrDirectoryCorrupt)
		require.ErrorContains(t, err, "repeat the move")

		// On another host, that directory does not have the name of the link.
		host, err := os.Hostname()
		require.NoError(t, err)
		fullCopy := filepath.Join(raftDir, "former-host")
		require.NoError(t, os.Rename(filepath.Join(raftDir, host), fullCopy))
		_, err = member.Open(t.Context(), member.Config{Dir: interrupted, Size: 1})
		require.ErrorIs(t, err, member.ErrDirectoryCorrupt)

		replicas := filepath.Join(raftDir, "replicas")
		require.NoError(t, os.RemoveAll(replicas))
		require.NoError(t, os.Rename(fullCopy, replicas))
		require.False(t, runJob(interrupted), "the minimum hold was lost")
	}
}

func TestOpen_SingleNodeHasShortestTTLOfCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, err := member.Open(t.Context(), member.Config{Dir: t.TempDir(), Size: 1})
		require.NoError(t, err)
		defer c.Close()
		require.NoError(t, c.WaitAvailable(t.Context()))
		_, err = c.Acquire(t.Context(), "key", coordinator.WithTTL(4*member.DefaultElectionTimeout-1))
		require.ErrorIs(t, err, coordinator.ErrInvalid)
	})
}

func TestOpen_LowDiskSpace(t *testing.T) {
	require.EqualValues(t, 256<<20, member.MinFreeDiskBytes)
	require.EqualValues(t, 320<<20, member.ResumeFreeDiskBytes)

	free := uint64(member.MinFreeDiskBytes - 1)
	ctx := hooks.With(harness.Context(t), hooks.Env{Gauge: func(string) (uint64, error) { return free, nil }})
	requireFails := func(t *testing.T, dir string) {
		_, err := member.Open(ctx, member.Config{Dir: dir, Size: 1})
		require.ErrorIs(t, err, coordinator.ErrDiskSpace)
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
		var spaceErr *protocol.DiskSpaceError
		require.ErrorAs(t, err, &spaceErr)
		require.Equal(t, protocol.DiskSpaceError{Dir: dir, FreeBytes: free, NeededBytes: member.MinFreeDiskBytes}, *spaceErr)
	}
	parent := t.TempDir()
	dir := filepath.Join(parent, "parent", "node")

	t.Run("creates no directory", func(t *testing.T) {
		requireFails(t, dir)
		require.NoDirExists(t, filepath.Dir(dir))
	})
	t.Run("starts an existing member", func(t *testing.T) {
		free++
		c, err := member.Open(ctx, member.Config{Dir: dir, Size: 1})
		require.NoError(t, err)
		require.NoError(t, c.Close())
		free--
		c, err = member.Open(ctx, member.Config{Dir: dir, Size: 1})
		require.NoError(t, err)
		require.ErrorIs(t, c.Status().Member.DiskErr, coordinator.ErrDiskSpace)
		require.NoError(t, c.Close())
	})
}

func invalidConfig(name string, change func(*member.Config), wantText ...string) openCase {
	return openCase{name: name, prepare: withConfig(change), wantErr: coordinator.ErrInvalid, wantText: wantText}
}

func withSeeds(seeds ...string) func(*member.Config) {
	return func(c *member.Config) { c.Seeds = seeds }
}

var invalidMemberConfigs = []openCase{
	invalidConfig("no Dir", func(c *member.Config) { c.Dir = "" }, "Dir"),
	invalidConfig("no Cluster", func(c *member.Config) { c.Cluster = "" }, "Cluster"),
	invalidConfig("long Cluster", func(c *member.Config) { c.Cluster = strings.Repeat("c", 65) }, "Cluster", "64"),
	invalidConfig("newline in Cluster", func(c *member.Config) { c.Cluster = "billing\n" }, "Cluster", `"billing\n"`),

	invalidConfig("two members", func(c *member.Config) { c.Size = 2 }, "Size is 2"),
	invalidConfig("too many members", func(c *member.Config) { c.Size = 64 }, "Size is 64: must be 1, or 3 to 63"),

	invalidConfig("empty address", withSeeds(""), `Seeds[0]: address "": missing port in address`),
	invalidConfig("no port", withSeeds("b.example"), `Seeds[0]: address "b.example": missing port in address`),
	invalidConfig("no host", withSeeds(":7400"), `Seeds[0]: address ":7400": missing host`),
	invalidConfig("wildcard address", withSeeds("0.0.0.0:7400", "[::]:7400"), `Seeds[0]: address "0.0.0.0:7400": wildcard`, `Seeds[1]: address "[::]:7400": wildcard`),
	invalidConfig("URL", withSeeds("http://b.example:7400"), `Seeds[0]: address "http://b.example:7400": too many colons`),
	invalidConfig("IPv6 without brackets", withSeeds("fd00::1:7400"), `Seeds[0]: address "fd00::1:7400": too many colons`),
	invalidConfig("invalid host characters", withSeeds("b .example:7400", "c\x00:7400"), `Seeds[0]: address "b .example:7400": host contains a space`, `Seeds[1]: address "c\x00:7400": host contains a space or a control character`),
	invalidConfig("long host", withSeeds(strings.Repeat("h", 1<<20)+":1"), "Seeds[0]: ", "host has 1048576 bytes: must be at most 254"),
	invalidConfig("port zero", withSeeds("b:0"), `Seeds[0]: address "b:0": port must be 1 to 65535`),
	invalidConfig("port too high", withSeeds("b:65536"), `Seeds[0]: address "b:65536": port must be 1 to 65535`),
	invalidConfig("non-numeric port", withSeeds("b:http", "c:-1"), `Seeds[0]: address "b:http": port must be`, `Seeds[1]: address "c:-1": port must be`),
	invalidConfig("Listen without port", func(c *member.Config) { c.Listen = "nowhere" }, `Listen: address "nowhere": missing port`),
	invalidConfig("Listen on port zero", func(c *member.Config) { c.Listen = ":0" }, `Listen: address ":0": port must be 1 to 65535`),

	invalidConfig("short ElectionTimeout", func(c *member.Config) { c.ElectionTimeout = 50 * time.Millisecond }, "ElectionTimeout is 50ms: must be 100ms to 1m0s in steps of 50ms"),
	invalidConfig("long ElectionTimeout", func(c *member.Config) { c.ElectionTimeout, c.TTL = 61*time.Second, time.Hour }, "ElectionTimeout is 1m1s"),
	invalidConfig("unaligned ElectionTimeout", func(c *member.Config) { c.ElectionTimeout = 1001 * time.Millisecond }, "ElectionTimeout is 1.001s"),
	invalidConfig("negative ElectionTimeout", func(c *member.Config) { c.ElectionTimeout = -time.Second }, "ElectionTimeout is -1s"),
	invalidConfig("overflowing ElectionTimeout", func(c *member.Config) { c.ElectionTimeout = math.MaxInt64 }, "ElectionTimeout is 2562047h"),
	invalidConfig("negative ClientLimits", func(c *member.Config) { c.ClientLimits.MaxBytes = -1 }, "ClientLimits", "ClientLimits.MaxBytes is -1"),
	invalidConfig("negative Groups", func(c *member.Config) { c.Groups = -1 }, "Groups is -1: must be 1 to 32"),
	invalidConfig("too many Groups", func(c *member.Config) { c.Groups = 33 }, "Groups is 33"),
	invalidConfig("short TTL", func(c *member.Config) { c.TTL = 400*time.Millisecond - 1 }, "TTL is 399.999999ms: must be 400ms (4 × the members' ElectionTimeout) to 1m0s"),
	invalidConfig("negative TTL", func(c *member.Config) { c.TTL = -1 }, "TTL is -1ns"),
	invalidConfig("long TTL", func(c *member.Config) { c.TTL = member.DefaultMaxTTL + 1 }, "TTL is 1m0.000000001s", "their MaxTTL"),
	invalidConfig("long MaxTTL", func(c *member.Config) { c.MaxTTL = 24*time.Hour + 1 }, "MaxTTL is 24h0m0.000000001s"),
	invalidConfig("malformed Zone", func(c *member.Config) { c.Zone = "us east" }, `Zone is "us east"`),
	invalidConfig("even Replicas", func(c *member.Config) { c.Replicas = 4 }, "Replicas is 4"),
	invalidConfig("MaxKeys too high", func(c *member.Config) { c.Limits.MaxKeys = 129 }, "Limits.MaxKeys is 129: must be 1 to 128"),
	invalidConfig("negative MaxWaiters", func(c *member.Config) { c.Limits.MaxWaiters = -1 }, "Limits.MaxWaiters is -1"),
	invalidConfig("negative MaxRequests", func(c *member.Config) { c.Limits.MaxRequests = -1 }, "Limits.MaxRequests is -1"),

	invalidConfig("no TLS", func(c *member.Config) { c.TLS = transport.TLS{} }, "TLS is not set", "transport.Insecure"),
	invalidConfig("incomplete TLS", func(c *member.Config) { c.TLS = transport.TLS{CAFile: "ca.pem"} }, "CertFile and KeyFile"),
	invalidConfig("missing TLS files", func(c *member.Config) {
		c.TLS = transport.TLS{CAFile: "no-ca.pem", CertFile: "no-cert.pem", KeyFile: "no-key.pem"}
	}, "open no-ca.pem"),
	invalidConfig("TLS files not PEM", func(c *member.Config) {
		c.TLS = transport.TLS{CAFile: "config.go", CertFile: "config.go", KeyFile: "config.go"}
	}, "CAFile", "PEM"),
	invalidConfig("multiple errors", func(c *member.Config) { c.Dir, c.Groups, c.Replicas = "", 999, 9999 }, "Dir is missing", "Groups is 999", "Replicas is 9999"),
}

var invalidSingleNodeConfigs = []openCase{
	invalidConfig("only Dir", func(c *member.Config) { c.Size = 0 }, "Seeds is missing", "Size to 1"),
	invalidConfig("Listen without Seeds", func(c *member.Config) { c.Listen = ":7400" }, "Listen is :7400, but a single node has no network"),
	invalidConfig("short TTL", func(c *member.Config) { c.TTL = 3 * time.Second }, "TTL is 3s", "must be 4s"),
	invalidConfig("incomplete TLS", func(c *member.Config) { c.TLS = transport.TLS{CAFile: "ca.pem"} }, "CertFile and KeyFile"),
	{
		name: "canceled context", wantErr: context.Canceled,
		prepare: func(_ *testing.T, args *openArgs) func() {
			ctx, cancel := context.WithCancel(args.ctx)
			cancel()
			args.ctx = ctx
			return nil
		},
	},
}
