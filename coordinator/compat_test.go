package coordinator_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// Each fixture has the format 1 data directory of a node that was killed with
// leases and waiters outstanding, and the highest token issued for each key.
// Earlier versions wrote them, so they cannot be regenerated.
func TestMigration_StoredDirectories(t *testing.T) {
	t.Parallel()
	for i, name := range []string{"first/whole", "first/cut", "second/whole", "second/cut"} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				fixture := filepath.Join("testdata", "kept", name)
				text, err := os.ReadFile(filepath.Join(fixture, "tokens.json"))
				require.NoError(t, err)
				var tokens map[string]token.Token
				require.NoError(t, json.Unmarshal(text, &tokens))
				require.NotEmpty(t, tokens)

				var logs testutil.Buffer
				cfg := member.Config{Dir: t.TempDir(), Groups: 2, Epoch: 3, Join: i%2 == 1, Logger: slog.New(slog.NewTextHandler(&logs, nil))}
				require.NoError(t, os.CopyFS(cfg.Dir, os.DirFS(filepath.Join(fixture, "node"))))
				for range 2 {
					c, err := member.Open(harness.Context(t), cfg)
					require.NoError(t, err)
					for key, last := range tokens {
						lease, err := c.Acquire(harness.Context(t), key)
						require.NoError(t, err)
						require.Greater(t, lease.Token(), last, "%q", key)
						require.Equal(t, cfg.Epoch+1, lease.Token().Epoch())
						tokens[key] = lease.Token()
					}
					require.NoError(t, c.Close())
					require.Equal(t, 1, strings.Count(logs.String(), "archived the previous data"))
				}
			})
		})
	}
}

func TestMigration_ThreeMembers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := harness.New(t, 3)
		node1, node2, node3 := c.Node(1), c.Node(2), c.Node(3)
		before := node1.Acquire(t, "job").Token()
		for _, n := range c.Nodes() {
			n.Kill()
			// A migration reads only the identity file, so the stores can stay as they are.
			text := fmt.Appendf(nil, `{"format":2,"node":%d,"directory":"%032d","certificate":{"cluster":"locktest","members":[1,2,3]}}`, n.ID(), n.ID())
			require.NoError(t, os.WriteFile(filepath.Join(n.Dir(), "identity.json"), text, 0o600))
		}
		backup := t.TempDir()
		require.NoError(t, os.CopyFS(backup, os.DirFS(node2.Dir())))

		// Node 3 has lost its directory, so it starts with the old epoch. The migrated
		// majority waits for it.
		require.NoError(t, os.RemoveAll(node3.Dir()))
		for _, n := range c.Nodes() {
			n.Restart(func(cfg *member.Config) { cfg.Join = n.ID() != 3 })
		}
		for _, n := range c.Nodes() {
			c.WaitFor(t, func() bool { return strings.Contains(fmt.Sprint(n.Status().Peers[1].Err), "set Config.Epoch to 1") })
			require.False(t, n.Status().Member.Admitted)
		}
		node3.Restart(func(cfg *member.Config) { cfg.Epoch = 1 })
		require.NoError(t, c.WaitReady(harness.Context(t)))
		lease := node3.Acquire(t, "job")
		require.Greater(t, lease.Token(), before)
		harness.Release(t, lease)

		// A restored backup is migrated again, but not admitted.
		node2.Kill()
		require.NoError(t, os.RemoveAll(node2.Dir()))
		require.NoError(t, os.CopyFS(node2.Dir(), os.DirFS(backup)))
		node2.Restart()
		c.WaitFor(t, func() bool { return strings.Contains(fmt.Sprint(node2.Status().Member.Err), "member replace 2") })
		require.Greater(t, node1.Acquire(t, "job").Token(), lease.Token())
	})
}
