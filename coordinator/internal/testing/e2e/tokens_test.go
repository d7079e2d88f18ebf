//go:build unix

package e2e

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestTokens_ContinueAfterAllDirectoriesAreWiped(t *testing.T) {
	integration(t)
	c := newCluster(t)
	var database token.Guard
	for range 2 {
		c.start(c.ids...)
		tok := c.token(1, "Acquire", "key")
		t.Log("token", tok)
		require.NoError(t, database.AcceptStrict("row", tok))
		for _, id := range c.ids {
			c.kill(id)
			require.NoError(t, os.RemoveAll(c.dataDir(id)))
		}
	}
}

// A copy of node 2 and the stale node 3 form a quorum without a grant that node 1 has committed.
func TestTokens_RestoredCopyFormsQuorum(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.start(c.ids...)
	for _, id := range c.ids {
		c.running[id].call("RenewSessions", nil, nil)
	}
	snapshot := c.dataDir(2) + ".copy"
	c.running[2].pause() // a volume snapshot is atomic
	require.NoError(t, os.CopyFS(snapshot, os.DirFS(c.dataDir(2))))
	c.running[2].signal(syscall.SIGCONT)
	c.kill(3)
	first := c.token(1, "Acquire", "key")

	c.running[1].pause()
	c.kill(2)
	require.NoError(t, os.RemoveAll(c.dataDir(2)))
	require.NoError(t, os.Rename(snapshot, c.dataDir(2)))
	c.start(2, 3)
	second := c.token(3, "Acquire", "key")
	require.Greater(t, second, first)
	c.running[2].call("RenewSessions", nil, nil) // every group has a new history

	resumed := time.Now()
	c.running[1].signal(syscall.SIGCONT)
	waitFor(t, "node 1 to report the conflict", func() bool {
		return strings.Contains(c.running[1].output(), "log conflicts with the leader's")
	})
	waitFor(t, "node 1 to lose its lease", func() bool { return c.running[1].try("Held", "key", new(token.Token)) != nil })
	t.Log("reported after", time.Since(resumed))
	c.startAdmin()
	waitFor(t, "node 1 to be replaced", func() bool {
		archived := strings.Contains(c.running[1].output(), "archived the previous data")
		var s Sample // cluster.sample would object to the lease that ended early
		c.running[1].call("Sample", nil, &s)
		require.Empty(t, s.Err)
		return archived && s.MemberErr == "" && s.Applied > 0
	})
	c.finishChange()
	t.Log("replaced after", time.Since(resumed))

	require.Equal(t, second, c.token(3, "Held", "key"))
	require.Equal(t, second, c.token(1, "Inspect", "key"))
	c.kill(2) // node 1 is needed for the quorum
	c.running[1].call("RenewSessions", nil, nil)
}
