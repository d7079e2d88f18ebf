package certs_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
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
		member := ensure(certs.Request{Cluster: "billing", Member: true}, true, true)[1].Files
		key, err := os.ReadFile(member.KeyFile)
		require.NoError(t, err)
		for path, mode := range map[string]os.FileMode{"d": 0o700, "d/ca.key": 0o600, "d/member.key": 0o600, "d/member.pem": 0o644} {
			info, err := os.Stat(path)
			require.NoError(t, err)
			require.Equal(t, mode, info.Mode().Perm(), path)
		}

		results := ensure(certs.Request{Member: true, Admins: []string{"alice"}, Validity: 20 * certs.DefaultValidity}, false, false, true)
		require.Equal(t, "palisade://billing/admin/alice", results[2].URI)
		require.Equal(t, results[0].Expires, results[2].Expires)
		fails(certs.Request{Cluster: "search", Member: true}, `is for cluster "billing"`)

		require.NoError(t, os.Rename(member.CertFile, "d/client-worker.pem"))
		fails(certs.Request{Clients: []string{"worker"}}, "not palisade://billing/client/worker")
		ensure(certs.Request{Member: true}, false, true)
		time.Sleep(certs.DefaultValidity + time.Hour)
		fails(certs.Request{Member: true}, "expired")
		ensure(certs.Request{Member: true, Reissue: true}, false, true)
		require.NoError(t, netstream.CheckMemberTLS(member, "billing"))
		after, err := os.ReadFile(member.KeyFile)
		require.NoError(t, err)
		require.Equal(t, key, after)

		require.NoError(t, os.Remove("d/ca.key"))
		ensure(certs.Request{Member: true}, false, false)
		fails(certs.Request{Clients: []string{"cron"}}, "ca.key")
		require.NoError(t, os.Remove("d/ca.pem"))
		fails(certs.Request{Cluster: "billing", Member: true}, "another CA")
	})
}

func TestEnsure_MemberCertificate(t *testing.T) {
	dir := t.TempDir()
	results, err := certs.Ensure(dir, certs.Request{Cluster: "billing", Member: true})
	require.NoError(t, err)
	member := results[1]
	require.Equal(t, "palisade://billing/member", member.URI)
	require.Equal(t, filepath.Join(dir, "member.pem"), member.Files.CertFile)
	require.NoError(t, netstream.CheckMemberTLS(member.Files, "billing"))
	require.ErrorContains(t, netstream.CheckMemberTLS(member.Files, "search"), "wrong cluster name")
}

func TestEnsure_InvalidRequestWritesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	for _, r := range []certs.Request{
		{Cluster: "billing"},
		{Member: true},
		{Cluster: "billing", Member: true, Validity: -1},
		{Cluster: "billing", Clients: []string{"../worker"}},
		{Cluster: "billing", Admins: []string{""}},
	} {
		_, err := certs.Ensure(dir, r)
		require.ErrorIs(t, err, transport.ErrInvalid)
		require.NoDirExists(t, dir)
	}
}

func TestFiles_AreReadAsSaved(t *testing.T) {
	savedForms := func(text string) map[string][]byte {
		forms := testutil.SavedForms(text)
		forms["indented"] = []byte("    " + strings.ReplaceAll(text, "\n", "\n    "))
		forms["two files with BOMs"] = []byte("\uFEFF" + text + "\uFEFF" + text)
		forms["CR"] = []byte(strings.ReplaceAll(text, "\n", "\r"))
		forms["UTF-16 appended to UTF-8"] = append([]byte("# a bundle\n"), forms["UTF-16LE"][2:]...)
		return forms
	}
	for form := range savedForms("") {
		t.Run(form, func(t *testing.T) {
			t.Chdir(t.TempDir())
			request := certs.Request{Cluster: "billing", Clients: []string{"worker"}}
			results, err := certs.Ensure(".", request)
			require.NoError(t, err)
			worker := results[1].Files
			for _, path := range []string{"ca.pem", "ca.key", worker.CertFile, worker.KeyFile} {
				text, err := os.ReadFile(path)
				require.NoError(t, err)
				require.NoError(t, os.WriteFile(path, savedForms(string(text))[form], 0o600))
			}

			id, err := netstream.ClientIdentity(t.Context(), worker, "")
			require.NoError(t, err)
			require.Equal(t, "worker", id.Client)

			require.NoError(t, os.Remove(worker.CertFile))
			_, err = certs.Ensure(".", certs.Request{Clients: request.Clients})
			require.NoError(t, err)
		})
	}
}

func TestEnsure_RefusesHugeFile(t *testing.T) {
	const size = 16 << 20
	for _, name := range []string{"ca.pem", "ca.key", "member.pem"} {
		t.Chdir(t.TempDir())
		_, err := certs.Ensure(".", certs.Request{Cluster: "billing", Member: true})
		require.NoError(t, err)
		require.NoError(t, os.Truncate(name, size))
		_, err = certs.Ensure(".", certs.Request{Member: true, Clients: []string{"worker"}})
		require.ErrorContains(t, err, name+" is longer than")
	}
}
