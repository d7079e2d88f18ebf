package certs_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

func TestEnsure_ReusesCAAndKeys(t *testing.T) {
	t.Chdir(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		ensure := func(r certs.Request, issued ...bool) []certs.Result {
			results, err := certs.Ensure("d", r)
			require.NoError(t, err)
			require.Len(t, results, len(issued))
			for i, result := range results {
				require.Equal(t, issued[i], result.Issued, result.URI)
			}
			return results
		}
		fails := func(r certs.Request, want string) {
			_, err := certs.Ensure("d", r)
			require.ErrorContains(t, err, want)
		}
		one := []uint64{1}
		node := ensure(certs.Request{Cluster: "billing", Members: one}, true, true)[1].Files
		key, err := os.ReadFile(node.KeyFile)
		require.NoError(t, err)
		for path, mode := range map[string]os.FileMode{"d": 0o700, "d/ca.key": 0o600, "d/node-1.key": 0o600, "d/node-1.pem": 0o644} {
			info, err := os.Stat(path)
			require.NoError(t, err)
			require.Equal(t, mode, info.Mode().Perm(), path)
		}

		results := ensure(certs.Request{Members: one, Admins: []string{"alice"}, Validity: 20 * certs.DefaultValidity}, false, false, true)
		require.Equal(t, "palisade://billing/admin/alice", results[2].URI)
		require.Equal(t, results[0].Expires, results[2].Expires)
		fails(certs.Request{Cluster: "search", Members: one}, `is for cluster "billing"`)

		require.NoError(t, os.Rename(node.CertFile, "d/node-2.pem"))
		fails(certs.Request{Members: []uint64{2}}, "not palisade://billing/2")
		ensure(certs.Request{Members: one}, false, true)
		time.Sleep(certs.DefaultValidity + time.Hour)
		fails(certs.Request{Members: one}, "expired")
		ensure(certs.Request{Members: one, Reissue: true}, false, true)
		require.NoError(t, node.Check("billing", 1))
		after, err := os.ReadFile(node.KeyFile)
		require.NoError(t, err)
		require.Equal(t, key, after)

		require.NoError(t, os.Remove("d/ca.key"))
		ensure(certs.Request{Members: one}, false, false)
		fails(certs.Request{Members: []uint64{3}}, "ca.key")
		require.NoError(t, os.Remove("d/ca.pem"))
		fails(certs.Request{Cluster: "billing", Members: one}, "another CA")
	})
}

func TestEnsure_SharedCertificate(t *testing.T) {
	dir := t.TempDir()
	results, err := certs.Ensure(dir, certs.Request{Cluster: "billing", Members: []uint64{transport.AnyNode}})
	require.NoError(t, err)
	shared := results[1]
	require.Equal(t, "palisade://billing/member", shared.URI)
	require.Equal(t, filepath.Join(dir, "member.pem"), shared.Files.CertFile)
	require.NoError(t, shared.Files.Check("billing", 1))
	require.NoError(t, shared.Files.Check("billing", 40))
	require.ErrorContains(t, shared.Files.Check("search", 1), "wrong cluster name")
}

func TestEnsure_InvalidRequestWritesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	for _, r := range []certs.Request{
		{Cluster: "billing"},
		{Members: []uint64{1}},
		{Cluster: "billing", Members: []uint64{1, 0}},
		{Cluster: "billing", Members: []uint64{1}, Validity: -1},
		{Cluster: "billing", Clients: []string{"../worker"}},
		{Cluster: "billing", Admins: []string{""}},
	} {
		_, err := certs.Ensure(dir, r)
		require.ErrorIs(t, err, transport.ErrInvalid)
		require.NoDirExists(t, dir)
	}
}
