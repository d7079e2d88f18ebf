package coordinator_test

import (
	"context"
	"encoding/json"
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/token"
)

// testdata/kept/VERSION holds data directories written by earlier versions:
// "whole" has complete Raft logs and "cut" has compacted ones. Never regenerate
// them. After changing a stored format, add a new version:
//
//	go test ./coordinator -run TestCompat_WriteFixtures -keep VERSION
//
// Dragonboat stores the host name, so run the command on a machine named "host",
// for example in a container or under "unshare -ru".
var fixtureVersion = flag.String("keep", "", "write fixtures to testdata/kept/`version`")

const (
	fixtureGroups = 2

	fixtureNode   = "node"        // the data directory
	fixtureStates = "states.txt"  // a dump of each group
	fixtureTokens = "tokens.json" // the highest token issued for each key
)

// fixtureConfig must match the bootstrap config stored in the fixtures.
func fixtureConfig(dir string) coordinator.Config {
	return coordinator.Config{Dir: dir, Groups: fixtureGroups, Epoch: 3}
}

func TestCompat_OpensOldDataDirectories(t *testing.T) {
	t.Parallel()
	fixtures, err := filepath.Glob(filepath.Join("testdata", "kept", "*", "*"))
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(fixtures), 2)
	for _, dir := range fixtures {
		name, err := filepath.Rel(filepath.Join("testdata", "kept"), dir)
		require.NoError(t, err)
		t.Run(name, func(t *testing.T) {
			t.Run("state is unchanged", func(t *testing.T) {
				states, err := os.ReadFile(filepath.Join(dir, fixtureStates))
				require.NoError(t, err)
				require.Equal(t, string(states), strings.Join(harness.StoredDumps(t, copyFixture(t, dir), 1, fixtureGroups), "\n"))
			})
			t.Run("node resumes", func(t *testing.T) {
				requireResumes(t, dir, copyFixture(t, dir))
			})
			t.Run("log replay", func(t *testing.T) {
				node := copyFixture(t, dir)
				require.NoError(t, os.RemoveAll(filepath.Join(node, "machines")))
				if filepath.Base(dir) == "whole" {
					requireResumes(t, dir, node)
					return
				}
				// A compacted log cannot rebuild the state machines.
				_, err := coordinator.Open(context.Background(), fixtureConfig(node))
				require.ErrorIs(t, err, coordinator.ErrDirectoryCorrupt)
				require.ErrorContains(t, err, "begins after")
			})
		})
	}
}

func copyFixture(t *testing.T, dir string) (node string) {
	t.Helper()
	node = filepath.Join(t.TempDir(), fixtureNode)
	require.NoError(t, os.CopyFS(node, os.DirFS(filepath.Join(dir, fixtureNode))))
	return node
}

// requireResumes opens node, a copy of the fixture in dir, twice. Each time,
// every key must be available with a greater token.
func requireResumes(t *testing.T, dir, node string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, fixtureTokens))
	require.NoError(t, err)
	var tokens map[string]token.Token
	require.NoError(t, json.Unmarshal(text, &tokens))
	require.NotEmpty(t, tokens)
	text, err = os.ReadFile(filepath.Join(node, "incarnation"))
	require.NoError(t, err)
	before, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	require.NoError(t, err)
	for start := uint64(1); start <= 2; start++ {
		c, err := coordinator.Open(context.Background(), fixtureConfig(node))
		require.NoError(t, err)
		require.Equal(t, before+start, c.Status().Incarnation)
		for key, last := range tokens {
			lease, err := c.Acquire(harness.Context(t), key)
			require.NoError(t, err)
			require.Greater(t, lease.Token(), last, "%q", key)
			tokens[key] = lease.Token()
		}
		require.NoError(t, c.Close())
	}
}

func TestCompat_WriteFixtures(t *testing.T) {
	if *fixtureVersion == "" {
		t.Skip("set -keep to write fixtures")
	}
	host, err := os.Hostname()
	require.NoError(t, err)
	require.Equal(t, "host", host, "fixtures must not contain a real host name")
	dir := filepath.Join("testdata", "kept", *fixtureVersion)
	writeFixture(t, filepath.Join(dir, "whole"), 0)
	writeFixture(t, filepath.Join(dir, "cut"), 8)
}

// writeFixture saves a node that was closed once, reopened, and then killed with
// leases and waiters outstanding.
func writeFixture(t *testing.T, dir string, snapshotEntries uint64) {
	require.NoError(t, os.MkdirAll(filepath.Dir(dir), 0o755))
	require.NoError(t, os.Mkdir(dir, 0o755))
	node, tokens := filepath.Join(t.TempDir(), fixtureNode), map[string]token.Token{}
	keys := []string{"invoices", "mail", "stock", "index", "{42}:billing", "{42}:export"}
	open := func() (*coordinator.Coordinator, hooks.Controls) {
		var controls hooks.Controls
		c, err := coordinator.Open(hooks.With(context.Background(), hooks.Env{
			SnapshotEntries: snapshotEntries, OnOpen: func(c hooks.Controls) { controls = c },
		}), fixtureConfig(node))
		require.NoError(t, err)
		return c, controls
	}

	c, controls := open()
	groups, snapshots := map[int]bool{}, uint64(0)
	countSnapshots := func() {
		for group := range groups {
			snapshots += controls.Stats(group).SnapshotsCreated
		}
	}
	for range 4 {
		for _, key := range keys {
			groups[controls.Group(key)] = true
			lease, err := c.Acquire(harness.Context(t), key)
			require.NoError(t, err)
			harness.Release(t, lease)
			tokens[key] = lease.Token()
		}
	}
	require.Len(t, groups, fixtureGroups)
	countSnapshots()
	require.NoError(t, c.Close())

	c, controls = open()
	lease, err := c.Acquire(harness.Context(t), "stock", coordinator.WithMetadata("which"), coordinator.WithRequestID("r-1"),
		coordinator.WithMaxHold(time.Hour))
	require.NoError(t, err)
	tokens["stock"] = lease.Token()
	set, err := c.AcquireAll(harness.Context(t), []string{"mail", "index", "invoices", "{42}:billing", "{42}:export"}, coordinator.WithTTL(time.Minute))
	require.NoError(t, err)
	for _, key := range set.Keys() {
		tokens[key], _ = set.Token(key)
	}
	waiter := make(chan error)
	for range 2 {
		go func() {
			_, err := c.AcquireAll(context.Background(), []string{"stock", "invoices"}, coordinator.WithMetadata("queued"))
			waiter <- err
		}()
	}
	require.Eventually(t, func() bool {
		info, err := c.Inspect(harness.Context(t), "stock")
		require.NoError(t, err)
		return len(info.Waiters) > 0
	}, harness.Timeout, 10*time.Millisecond)
	countSnapshots()
	require.Equal(t, snapshotEntries > 0, snapshots > 0, "%d snapshots", snapshots)
	require.NoError(t, controls.Kill())
	require.ErrorIs(t, <-waiter, coordinator.ErrClosed)
	require.ErrorIs(t, <-waiter, coordinator.ErrClosed)

	// Fixtures contain no symlinks. Open recreates this one.
	require.NoError(t, os.Remove(filepath.Join(node, "raft", "host")))
	require.NoError(t, filepath.WalkDir(node, func(path string, entry fs.DirEntry, err error) error {
		require.NoError(t, err)
		require.Zero(t, entry.Type()&^fs.ModeDir, "%s is %v", path, entry.Type())
		return nil
	}))
	require.NoError(t, os.CopyFS(filepath.Join(dir, fixtureNode), os.DirFS(node)))
	states := strings.Join(harness.StoredDumps(t, node, 1, fixtureGroups), "\n")
	require.Contains(t, states, "\nlease ")
	require.Contains(t, states, "\nwait ")
	require.NoError(t, os.WriteFile(filepath.Join(dir, fixtureStates), []byte(states), 0o644))
	text, err := json.MarshalIndent(tokens, "", "  ")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, fixtureTokens), append(text, '\n'), 0o644))
}
