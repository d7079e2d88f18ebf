package netstream_test

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

const (
	reloadedMessage     = "transport: reloaded TLS credentials"
	reloadFailedMessage = "transport: failed to reload TLS credentials; keeping the previous ones"
	expiredMessage      = "transport: certificate is expired or not yet valid; peers will reject it"
)

var memberSpec = tlstest.CertSpec{Cluster: "billing", Member: true}

func setModTime(t *testing.T, files transport.TLS, when time.Time) {
	t.Helper()
	for _, path := range []string{files.CAFile, files.CertFile, files.KeyFile} {
		require.NoError(t, os.Chtimes(path, when, when))
	}
}

func TestCredentials_RelativePathsSurviveChdir(t *testing.T) {
	ca, dir := tlstest.NewCA(t), t.TempDir()
	files := ca.Issue(t, dir, memberSpec)
	t.Chdir(dir)
	relative := transport.TLS{CAFile: filepath.Base(files.CAFile), CertFile: filepath.Base(files.CertFile), KeyFile: filepath.Base(files.KeyFile)}
	s := newReloader(t, relative)
	before := s.Serial()

	t.Chdir(t.TempDir())
	ca.Issue(t, dir, memberSpec)
	require.NotEqual(t, before, s.Serial())
}

func TestCredentials_Reload(t *testing.T) {
	old := time.Now().Add(-time.Hour)
	for _, c := range []struct {
		name   string
		change func(t *testing.T, a *tlstest.CA, files transport.TLS)
		reload bool
	}{
		{"unchanged", func(*testing.T, *tlstest.CA, transport.TLS) {}, false},
		{"replaced", func(t *testing.T, a *tlstest.CA, files transport.TLS) {
			a.Issue(t, filepath.Dir(files.CAFile), memberSpec)
		}, true},
		{"replaced with same mtime", func(t *testing.T, a *tlstest.CA, files transport.TLS) {
			setModTime(t, a.Issue(t, filepath.Dir(files.CAFile), memberSpec), old)
		}, true},
		{"overwritten", func(t *testing.T, a *tlstest.CA, files transport.TLS) {
			others := a.Issue(t, t.TempDir(), memberSpec)
			copyOver(t, others.CertFile, files.CertFile)
			copyOver(t, others.KeyFile, files.KeyFile)
		}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			ca := tlstest.NewCA(t)
			files := ca.Issue(t, t.TempDir(), memberSpec)
			setModTime(t, files, old)
			s := newReloader(t, files)
			before := s.Serial()
			c.change(t, ca, files)
			require.Equal(t, c.reload, s.Serial() != before)
		})
	}
	t.Run("after a temporary error", func(t *testing.T) {
		// A failed load can succeed later with the same metadata, as after EMFILE or a chmod.
		ca := tlstest.NewCA(t)
		files := ca.Issue(t, t.TempDir(), memberSpec)
		s := newReloader(t, files)
		before := s.Serial()
		ca.Issue(t, filepath.Dir(files.CAFile), memberSpec)
		reverse := editFile("KeyFile", func(text []byte) []byte {
			slices.Reverse(text)
			return text
		})
		for _, valid := range []bool{false, true} {
			reverse(t, ca, files)
			setModTime(t, files, old)
			require.Equal(t, valid, s.Serial() != before)
		}
	})
	t.Run("overwritten with same size and mtime", func(t *testing.T) {
		// Two writes within the timestamp granularity look identical, so recent files
		// must always be reloaded. A future mtime stays recent on a slow machine.
		ca := tlstest.NewCA(t)
		files := ca.Issue(t, t.TempDir(), memberSpec)
		now := time.Now().Add(time.Hour)
		setModTime(t, files, now)
		s := newReloader(t, files)
		before := s.Serial()
		var others transport.TLS
		for same := false; !same; { // ECDSA signatures vary in length
			others = ca.Issue(t, t.TempDir(), memberSpec)
			same = fileSize(t, others.CertFile) == fileSize(t, files.CertFile) && fileSize(t, others.KeyFile) == fileSize(t, files.KeyFile)
		}
		copyOver(t, others.CertFile, files.CertFile)
		copyOver(t, others.KeyFile, files.KeyFile)
		setModTime(t, files, now)
		require.NotEqual(t, before, s.Serial())
	})
}

// copyOver overwrites the destination file in place.
func copyOver(t *testing.T, from, to string) {
	t.Helper()
	text, err := os.ReadFile(from)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(to, text, 0o600))
}

func fileSize(t *testing.T, path string) int64 {
	t.Helper()
	info, err := os.Stat(path)
	require.NoError(t, err)
	return info.Size()
}

var invalidFiles = []struct {
	name    string
	corrupt func(t *testing.T, a *tlstest.CA, files transport.TLS)
	wantErr string
}{
	{"certificate not PEM", editFile("CertFile", func([]byte) []byte { return []byte("none") }), "CertFile and KeyFile: tls: failed to find"},
	{"truncated certificate", editFile("CertFile", func(text []byte) []byte { return text[:len(text)/2] }), "CertFile and KeyFile"},
	{"empty key", editFile("KeyFile", func([]byte) []byte { return nil }), "CertFile and KeyFile"},
	{"mismatched key", func(t *testing.T, a *tlstest.CA, files transport.TLS) {
		copyOver(t, a.Issue(t, t.TempDir(), memberSpec).KeyFile, files.KeyFile)
	}, "private key does not match public key"},
	{"node ID in URI", func(t *testing.T, a *tlstest.CA, files transport.TLS) {
		a.Issue(t, filepath.Dir(files.CAFile), tlstest.CertSpec{URIs: []string{"palisade://billing/2"}})
	}, "CertFile: certificate is for palisade://billing/2, which names no role: issue one for palisade://billing/member"},
	{"empty CA", editFile("CAFile", func([]byte) []byte { return nil }), "CAFile: no PEM certificates"},
	{"truncated CA", editFile("CAFile", func(text []byte) []byte { return append(text, text[:len(text)/2]...) }),
		"CAFile: a PEM block is truncated or corrupt"},
	{"corrupt first CA", editFile("CAFile", func(text []byte) []byte { return append(bytes.Replace(text, []byte("MI"), []byte("!!"), 1), text...) }),
		"CAFile: a PEM block is truncated or corrupt"},
	{"CA without header", editFile("CAFile", func(text []byte) []byte { return slices.Concat(text[8:], text) }),
		"CAFile: a PEM block is truncated or corrupt"},
	{"truncated intermediate", editFile("CertFile", func(text []byte) []byte { return append(text, text[:len(text)/2]...) }),
		"CertFile: a PEM block is truncated or corrupt"},
	{"key in CA file", editFile("CAFile", func(text []byte) []byte {
		return append(text, "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"...)
	}), "CAFile: unexpected PEM block of type PRIVATE KEY"},
	{"malformed CA", editFile("CAFile", func(text []byte) []byte {
		return append(text, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"...)
	}), "CAFile: x509: "},
	{"oversized CA", editFile("CAFile", func([]byte) []byte { return bytes.Repeat([]byte("x"), 1<<20+1) }), "is longer than 1048576 bytes"},
	{"missing file", func(t *testing.T, _ *tlstest.CA, files transport.TLS) {
		require.NoError(t, os.Remove(files.KeyFile))
	}, "key.pem: no such file"},
}

// editFile returns a function that applies change to the named TLS file.
func editFile(name string, change func([]byte) []byte) func(*testing.T, *tlstest.CA, transport.TLS) {
	return func(t *testing.T, _ *tlstest.CA, files transport.TLS) {
		t.Helper()
		path := map[string]string{"CAFile": files.CAFile, "CertFile": files.CertFile, "KeyFile": files.KeyFile}[name]
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, change(text), 0o600))
	}
}

func TestCredentials_InvalidFiles(t *testing.T) {
	for _, c := range invalidFiles {
		t.Run(c.name+"/startup", func(t *testing.T) {
			ca := tlstest.NewCA(t)
			files := ca.Issue(t, t.TempDir(), memberSpec)
			c.corrupt(t, ca, files)
			endpoint, err := netstream.New(t.Context(), netstream.Config{Identity: dialerID, TLS: files})
			require.ErrorIs(t, err, transport.ErrInvalid)
			require.ErrorContains(t, err, c.wantErr)
			require.ErrorContains(t, err, "transport: TLS: ")
			require.Nil(t, endpoint)
		})
		t.Run(c.name+"/reload", func(t *testing.T) {
			ca := tlstest.NewCA(t)
			files := ca.Issue(t, t.TempDir(), memberSpec)
			s := newReloader(t, files)
			before := s.Serial()
			c.corrupt(t, ca, files)
			for range 3 {
				require.Equal(t, before, s.Serial())
			}
			require.Equal(t, 1, s.logged(reloadFailedMessage))
			ca.Issue(t, filepath.Dir(files.CAFile), memberSpec)
			require.NotEqual(t, before, s.Serial())
			require.Equal(t, 1, s.logged(reloadFailedMessage))
		})
	}
}

func TestCredentials_KeepsWorkingOnes(t *testing.T) {
	for _, id := range []transport.Identity{dialerID, clientID} {
		for _, c := range []struct {
			mistake    string
			separateCA bool // the process trusts only the CA of its peers
			wantErr    string
		}{
			{"expired", false, "has expired"},
			{"expired", true, "has expired"},
			{"key usage", false, "extended key usage"},
			{"key usage", true, "extended key usage"},
			{"other cluster", false, "wrong cluster"},
			{"other issuer", false, "trusted CAs reject"},
			{"other CA file", false, "trusted CAs reject"},
		} {
			t.Run(fmt.Sprintf("%v, %s, separate CA %v", id, c.mistake, c.separateCA), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ca, other, dir := tlstest.NewCA(t), tlstest.NewCA(t), t.TempDir()
					trusted := ca
					if c.separateCA {
						trusted = other
					}
					files := ca.Issue(t, dir, expiring(id), trusted)
					r := newReloaderOf(t, id, files)
					serial, expiry := r.Serial(), r.Expiry()

					spec := certSpecOf(id)
					switch c.mistake {
					case "expired":
						spec.NotAfter = time.Now().Add(-time.Second)
						ca.Issue(t, dir, spec, trusted)
					case "key usage":
						spec.Usages = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
						ca.Issue(t, dir, spec, trusted)
					case "other cluster":
						spec.Cluster = "search"
						ca.Issue(t, dir, spec, trusted)
					case "other issuer":
						other.Issue(t, dir, spec, trusted)
					case "other CA file":
						copyOver(t, other.Issue(t, t.TempDir(), spec).CAFile, files.CAFile)
					}
					for range 3 {
						time.Sleep(lifetime / 4)
						require.Equal(t, serial, r.Serial())
					}
					require.Equal(t, expiry, r.Expiry())
					require.Zero(t, r.logged(reloadedMessage))
					require.Equal(t, 1, r.logged(reloadFailedMessage))
					require.Contains(t, r.log.String(), c.wantErr)

					// The mistake is corrected only after the certificate in use has expired.
					time.Sleep(lifetime)
					r.Serial()
					ca.Issue(t, dir, certSpecOf(id), trusted)
					require.Equal(t, newReloaderOf(t, id, files).Serial(), r.Serial())
				})
			})
		}
	}
}

// The steps are those of "Withdrawing a certificate" in docs/runbooks/cluster.md.
func TestCredentials_ChangeOfCA(t *testing.T) {
	files := tlstest.NewCA(t).Issue(t, t.TempDir(), memberSpec)
	next := tlstest.NewCA(t).Issue(t, t.TempDir(), memberSpec)
	r := newReloader(t, files)
	reloads := func() int {
		r.Serial()
		return r.logged(reloadedMessage)
	}
	newCA, err := os.ReadFile(next.CAFile)
	require.NoError(t, err)
	editFile("CAFile", func(text []byte) []byte { return append(text, newCA...) })(t, nil, files)
	require.Equal(t, 1, reloads())
	copyOver(t, next.CertFile, files.CertFile)
	require.Equal(t, 1, reloads(), "the key is still the old one")
	copyOver(t, next.KeyFile, files.KeyFile)
	require.Equal(t, 2, reloads())
	copyOver(t, next.CAFile, files.CAFile)
	require.Equal(t, 3, reloads())
}

func TestCredentials_WarnsWhenExpired(t *testing.T) {
	ca := tlstest.NewCA(t)
	expired := memberSpec
	expired.NotAfter = time.Now().Add(-time.Hour)
	files := ca.Issue(t, t.TempDir(), expired)
	s := newReloader(t, files)
	s.Serial()
	require.Equal(t, 1, s.logged(expiredMessage))
	ca.Issue(t, filepath.Dir(files.CAFile), memberSpec)
	s.Serial()
	require.Equal(t, 1, s.logged(expiredMessage))
}

func TestTLS_ClientIdentity(t *testing.T) {
	ca := tlstest.NewCA(t)
	issue := func(spec tlstest.CertSpec) transport.TLS { return ca.Issue(t, t.TempDir(), spec) }
	for want, files := range map[transport.Identity]transport.TLS{
		{}:       transport.Insecure,
		clientID: issue(certSpecOf(clientID)),
		adminID:  issue(certSpecOf(adminID)),
	} {
		for _, cluster := range []string{"billing", ""} {
			id, err := netstream.ClientIdentity(t.Context(), files, cluster)
			require.NoError(t, err)
			require.Equal(t, want, id)
		}
	}
	for want, files := range map[string]transport.TLS{
		"TLS is not set":         {},
		"wrong certificate role": issue(certSpecOf(listenerID)),
		"got member certificate palisade://billing/member": issue(certSpecOf(memberID)),
		"wrong cluster name":        issue(tlstest.CertSpec{Cluster: "search", Client: "worker"}),
		"is not valid":              issue(tlstest.CertSpec{URIs: []string{"palisade://billing/client/a/b"}}),
		"certificate is for member": issueSVID(t, ca, "ns/prod/sa/billing", spiffeMapper),
	} {
		_, err := netstream.ClientIdentity(t.Context(), files, "billing")
		require.ErrorIs(t, err, transport.ErrInvalid)
		require.ErrorContains(t, err, want)
	}
}

// Dialing and accepting must each trigger a reload.
func TestTLS_ReloadOnDialAndAccept(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		second := tlstest.NewCA(t)
		listenerDir, dialerDir := t.TempDir(), t.TempDir()
		n.listener(echoHandler, usingTLS(n.ca.Issue(t, listenerDir, certSpecOf(listenerID))))
		dialer := n.dialer(usingTLS(n.ca.Issue(t, dialerDir, certSpecOf(dialerID))))
		require.NoError(t, dialer.dialError(t, listenerAddress))

		second.Issue(t, listenerDir, certSpecOf(listenerID), n.ca, second)
		requireRejectedError(t, dialer.dialError(t, listenerAddress), netstream.CodeCertificate, "unknown authority")
		n.ca.Issue(t, dialerDir, certSpecOf(dialerID), n.ca, second)
		require.NoError(t, dialer.dialError(t, listenerAddress))
	})
}

func TestTLS_BlockedFileSystem(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		dir := t.TempDir()
		files := n.ca.Issue(t, dir, certSpecOf(listenerID))
		listener := n.listener(echoHandler, usingTLS(files))
		dialer := n.dialer()
		unblock := netstream.BlockFile(files.CAFile)
		require.NoError(t, dialer.dialError(t, listenerAddress))
		start := time.Now()
		require.NoError(t, dialer.dialError(t, listenerAddress))
		require.Zero(t, time.Since(start), "only the first handshake waits")
		time.Sleep(40 * time.Second)
		require.Equal(t, 1, listener.logged(reloadFailedMessage))

		unblock()
		n.ca.Issue(t, dir, certSpecOf(listenerID))
		time.Sleep(time.Minute)
		require.Equal(t, 1, listener.logged("reloaded TLS credentials"))

		defer netstream.BlockFile(files.CAFile)()
		time.Sleep(time.Minute)
		start = time.Now()
		listener.Close()
		require.Zero(t, time.Since(start))
	})
}

// A check that began before a file changed does not count for a handshake that begins afterwards.
func TestCredentials_ChangeDuringCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, dir := tlstest.NewCA(t), t.TempDir()
		files := ca.Issue(t, dir, memberSpec)
		r := newReloader(t, files)
		before := r.Serial()
		unblock := netstream.BlockFile(files.KeyFile) // the last one to be read
		go r.Serial()
		synctest.Wait()
		ca.Issue(t, dir, memberSpec)
		time.AfterFunc(time.Millisecond, unblock)
		require.NotEqual(t, before, r.Serial())
	})
}
