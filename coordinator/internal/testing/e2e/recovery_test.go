//go:build unix

package e2e

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// NextToken acquires and releases a key with the default TTL.
func (n *Node) NextToken(key string, tok *token.Token) error {
	ctx, cancel := waitContext()
	defer cancel()
	return n.coord.Do(ctx, key, func(_ context.Context, lease *coordinator.Lease) error {
		*tok = lease.Token()
		return nil
	})
}

// requireHigherTokens asserts that every process gets a higher token for one key than the one before.
func (c *cluster) requireHigherTokens(last token.Token) token.Token {
	c.t.Helper()
	for _, id := range c.all() {
		var next token.Token
		c.running[id].call("NextToken", "key", &next)
		require.Greater(c.t, next, last, "node %d", id)
		last = next
	}
	return last
}

// loseDisks kills the members, and starts them again with empty directories.
func (c *cluster) loseDisks(ids ...nodeID) {
	c.t.Helper()
	for _, id := range ids {
		c.kill(id)
		require.NoError(c.t, os.RemoveAll(c.dataDir(id)))
	}
	c.start(ids...)
}

// waitNeedsRecovery waits until a member reports that data is lost, and that locks wait for nothing but
// an operator. Before that, admin.PlanRecovery may refuse:
//
//  1. Node 1 leads every group, and the other two members lose their disks.
//  2. Node 1 remains the leader until it has missed their responses for an election timeout or two.
//  3. PlanRecovery finds a leader in every group, and so no reason for a recovery.
func (c *cluster) waitNeedsRecovery(id nodeID) {
	c.t.Helper()
	// Any other obstacle, such as an address that does not answer, would be between the two clauses.
	const outage = "is lost or unreachable; the storage is persistent"
	testutil.Poll(c.t, id.name()+" to report the loss", func() bool {
		return strings.Contains(c.sample(id).Outage, outage)
	})
}

func TestRecovery_WithoutRestart(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.config.TTL = 2 * time.Second
	c.config.MaxTTL = c.config.TTL
	c.addClient()
	c.start(c.all()...)
	c.waitReady(c.all()...)
	last := c.requireHigherTokens(0)
	operator, err := coordinator.Connect(t.Context(), coordinator.ClientConfig{Cluster: clusterName, Seeds: []string{c.addrs[1]}, TLS: c.adminTLS})
	require.NoError(t, err)
	defer func() { require.NoError(t, operator.Close()) }()

	opts := admin.RecoveryOptions{}
	_, err = admin.PlanRecovery(testContext(t), operator, opts)
	require.ErrorIs(t, err, admin.ErrUnsafeChange, "the members are healthy")

	c.loseDisks(2, 3)
	c.waitNeedsRecovery(1)
	start := time.Now()
	plan, err := admin.PlanRecovery(testContext(t), operator, opts)
	require.NoError(t, err)
	require.Equal(t, 3, plan.Size)
	require.NoError(t, plan.Execute(testContext(t), func(state string) { c.logf("%s", state) }))
	last = c.requireHigherTokens(last)
	t.Logf("granted after %v, with a wait of %v", time.Since(start), plan.Wait)

	c.kill(1)
	c.start(1)
	c.waitReady(1)
	c.requireHigherTokens(last)
	info, err := admin.Describe(testContext(t), operator)
	require.NoError(t, err)
	require.EqualValues(t, 1, info.Generation)
}

// TestRecovery_Runbook follows "Lost quorum" in docs/operations.md with the default settings.
func TestRecovery_Runbook(t *testing.T) {
	testutil.Nightly(t)
	t.Parallel()
	binary := filepath.Join(t.TempDir(), "palisadectl")
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", binary, "../../../cmd/palisadectl").CombinedOutput()
	require.NoError(t, err, "%s", out)

	c := newCluster(t)
	c.config = NodeConfig{MaxTTL: member.DefaultMaxTTL}
	c.start(c.ids...)
	c.waitReady(c.ids...)
	last := c.requireHigherTokens(0)
	c.loseDisks(2, 3)
	c.waitNeedsRecovery(1)

	start := time.Now()
	cmd := exec.CommandContext(t.Context(), binary, "recover",
		"--endpoints", c.addrs[1], "--cacert", c.adminTLS.CAFile, "--cert", c.adminTLS.CertFile, "--key", c.adminTLS.KeyFile)
	cmd.Stdin = strings.NewReader("yes\n")
	out, err = cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	c.requireHigherTokens(last)
	t.Logf("granted after %v:\n%s", time.Since(start), out)
}
