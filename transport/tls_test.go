package transport_test

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

func TestTLS_Validate(t *testing.T) {
	files := transport.TLS{CAFile: "ca", CertFile: "cert", KeyFile: "key"}
	insecureWithFile, insecureWithSource, insecureWithMapper := transport.Insecure, transport.Insecure, transport.Insecure
	insecureWithSource.Source, insecureWithMapper.Mapper = transport.SourceFunc(nil), transport.MapperFunc(nil)
	insecureWithFile.CAFile = "ca"
	for _, c := range []struct {
		name     string
		tls      transport.TLS
		insecure bool
		wantErr  string
	}{
		{"zero value", transport.TLS{}, false, "TLS is not set: specify CAFile, CertFile and KeyFile, or Source, or use transport.Insecure"},
		{"insecure", transport.Insecure, true, ""},
		{"all files", files, false, ""},
		{"missing files", transport.TLS{CertFile: "cert"}, false, "TLS is missing CAFile and KeyFile"},
		{"insecure with files", insecureWithFile, false, "cannot be combined with Insecure"},
		{"insecure with Source", insecureWithSource, false, "cannot be combined with Insecure"},
		{"insecure with Mapper", insecureWithMapper, false, "cannot be combined with Insecure"},
		{"only Mapper", transport.TLS{Mapper: insecureWithMapper.Mapper}, false, "TLS is not set"},
		{"files and Source", transport.TLS{CAFile: "ca", Source: transport.Credentials{}}, false, "cannot be combined with Source"},
	} {
		t.Run(c.name, func(t *testing.T) {
			require.Equal(t, c.insecure, c.tls.IsInsecure())
			err := c.tls.Validate()
			if c.wantErr == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.wantErr)
		})
	}
}

func TestNodeURI(t *testing.T) {
	for _, cluster := range []string{"billing", "Billing-2_eu", "a.b", "7"} {
		uri, err := transport.NodeURI(cluster, 3)
		require.NoError(t, err)
		require.Equal(t, "palisade://"+cluster+"/3", uri)
	}
	for _, cluster := range []string{"", ".", "a..b", "a.", "two words", "a/b", "a@b", "a:1", "ü", "a%20",
		"x2345678901234567890123456789012345678901234567890123456789012345"} {
		_, err := transport.NodeURI(cluster, 3)
		require.ErrorIs(t, err, transport.ErrInvalid, "%q", cluster)
	}
	_, err := transport.NodeURI("billing", 0)
	require.ErrorIs(t, err, transport.ErrInvalid)
}

const (
	reloadFailedMessage = "transport: failed to reload TLS credentials; keeping the previous ones"
	expiredMessage      = "transport: certificate is expired or not yet valid; peers will reject it"
)

var node2Spec = transporttest.CertSpec{Cluster: "billing", Node: 2}

// newSource loads the credentials of node 2.
func newSource(t *testing.T, files transport.TLS, logger *slog.Logger) *transport.Reloader {
	t.Helper()
	s, err := transport.NewReloader(t.Context(), files, member2, logger)
	require.NoError(t, err)
	return s
}

func setModTime(t *testing.T, files transport.TLS, when time.Time) {
	t.Helper()
	for _, path := range []string{files.CAFile, files.CertFile, files.KeyFile} {
		require.NoError(t, os.Chtimes(path, when, when))
	}
}

func TestCredentials_RelativePathsSurviveChdir(t *testing.T) {
	ca, dir := transporttest.NewCA(t), t.TempDir()
	files := ca.Issue(t, dir, node2Spec)
	t.Chdir(dir)
	relative := transport.TLS{CAFile: filepath.Base(files.CAFile), CertFile: filepath.Base(files.CertFile), KeyFile: filepath.Base(files.KeyFile)}
	s := newSource(t, relative, nil)
	before := s.Serial()

	t.Chdir(t.TempDir())
	ca.Issue(t, dir, node2Spec)
	require.NotEqual(t, before, s.Serial())
}

func TestCredentials_Reload(t *testing.T) {
	old := time.Now().Add(-time.Hour)
	for _, c := range []struct {
		name   string
		change func(t *testing.T, a *transporttest.CA, files transport.TLS)
		reload bool
	}{
		{"unchanged", func(*testing.T, *transporttest.CA, transport.TLS) {}, false},
		{"replaced", func(t *testing.T, a *transporttest.CA, files transport.TLS) {
			a.Issue(t, filepath.Dir(files.CAFile), node2Spec)
		}, true},
		{"replaced with same mtime", func(t *testing.T, a *transporttest.CA, files transport.TLS) {
			setModTime(t, a.Issue(t, filepath.Dir(files.CAFile), node2Spec), old)
		}, true},
		{"overwritten", func(t *testing.T, a *transporttest.CA, files transport.TLS) {
			others := a.Issue(t, t.TempDir(), node2Spec)
			copyOver(t, others.CertFile, files.CertFile)
			copyOver(t, others.KeyFile, files.KeyFile)
		}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			ca := transporttest.NewCA(t)
			files := ca.Issue(t, t.TempDir(), node2Spec)
			setModTime(t, files, old)
			s := newSource(t, files, slog.New(slog.DiscardHandler))
			before := s.Serial()
			c.change(t, ca, files)
			require.Equal(t, c.reload, s.Serial() != before)
		})
	}
	t.Run("after a temporary error", func(t *testing.T) {
		// A failed load can succeed later with the same metadata, as after EMFILE or a chmod.
		ca := transporttest.NewCA(t)
		files := ca.Issue(t, t.TempDir(), node2Spec)
		s := newSource(t, files, slog.New(slog.DiscardHandler))
		before := s.Serial()
		ca.Issue(t, filepath.Dir(files.CAFile), node2Spec)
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
		ca := transporttest.NewCA(t)
		files := ca.Issue(t, t.TempDir(), node2Spec)
		now := time.Now().Add(time.Hour)
		setModTime(t, files, now)
		s := newSource(t, files, slog.New(slog.DiscardHandler))
		before := s.Serial()
		var others transport.TLS
		for same := false; !same; { // ECDSA signatures vary in length
			others = ca.Issue(t, t.TempDir(), node2Spec)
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
	corrupt func(t *testing.T, a *transporttest.CA, files transport.TLS)
	wantErr string
}{
	{"certificate not PEM", editFile("CertFile", func([]byte) []byte { return []byte("none") }), "CertFile and KeyFile: tls: failed to find"},
	{"truncated certificate", editFile("CertFile", func(text []byte) []byte { return text[:len(text)/2] }), "CertFile and KeyFile"},
	{"empty key", editFile("KeyFile", func([]byte) []byte { return nil }), "CertFile and KeyFile"},
	{"mismatched key", func(t *testing.T, a *transporttest.CA, files transport.TLS) {
		copyOver(t, a.Issue(t, t.TempDir(), node2Spec).KeyFile, files.KeyFile)
	}, "private key does not match public key"},
	{"wrong node", func(t *testing.T, a *transporttest.CA, files transport.TLS) {
		a.Issue(t, filepath.Dir(files.CAFile), transporttest.CertSpec{Cluster: "billing", Node: 3})
	}, "CertFile: certificate is for palisade://billing/3, want palisade://billing/2"},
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
	{"missing file", func(t *testing.T, _ *transporttest.CA, files transport.TLS) {
		require.NoError(t, os.Remove(files.KeyFile))
	}, "key.pem: no such file"},
}

// editFile returns a function that applies change to the named TLS file.
func editFile(name string, change func([]byte) []byte) func(*testing.T, *transporttest.CA, transport.TLS) {
	return func(t *testing.T, _ *transporttest.CA, files transport.TLS) {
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
			ca := transporttest.NewCA(t)
			files := ca.Issue(t, t.TempDir(), node2Spec)
			c.corrupt(t, ca, files)
			network, err := transport.NewTCP(transport.TCPConfig{
				Endpoint: transport.Endpoint{Self: hello(2), Cluster: "billing"}, TLS: files,
			})
			require.ErrorContains(t, err, c.wantErr)
			require.ErrorContains(t, err, "transport: TLS: ")
			require.Nil(t, network)
		})
		t.Run(c.name+"/reload", func(t *testing.T) {
			ca := transporttest.NewCA(t)
			files := ca.Issue(t, t.TempDir(), node2Spec)
			logger, log := newLogger()
			s := newSource(t, files, logger)
			before := s.Serial()
			c.corrupt(t, ca, files)
			for range 3 {
				require.Equal(t, before, s.Serial())
			}
			require.Equal(t, 1, log.count(reloadFailedMessage))
			ca.Issue(t, filepath.Dir(files.CAFile), node2Spec)
			require.NotEqual(t, before, s.Serial())
			require.Equal(t, 1, log.count(reloadFailedMessage))
		})
	}
}

func TestCredentials_WarnsWhenExpired(t *testing.T) {
	ca := transporttest.NewCA(t)
	expired := node2Spec
	expired.NotAfter = time.Now().Add(-time.Hour)
	files := ca.Issue(t, t.TempDir(), expired)
	logger, log := newLogger()
	s := newSource(t, files, logger)
	s.Serial()
	require.Equal(t, 1, log.count(expiredMessage))
	ca.Issue(t, filepath.Dir(files.CAFile), node2Spec)
	s.Serial()
	require.Equal(t, 1, log.count(expiredMessage))
}

// tlsNode is a running node whose TLS files can be replaced.
type tlsNode struct {
	network *transport.TCP
	node    uint64
	dir     string
	addr    string
	in      inbox
	log     *logBuffer
}

func newTLSNode(t *testing.T, ca *transporttest.CA, node uint64) *tlsNode {
	t.Helper()
	cfg := secure(t, ca, node)
	m := &tlsNode{node: node, dir: filepath.Dir(cfg.TLS.CAFile), in: make(inbox, 64)}
	cfg.Logger, m.log = newLogger()
	m.network = newTCP(t, cfg)
	m.addr = serve(t, m.network, "127.0.0.1", m.in)
	return m
}

// rotate replaces the node's TLS files.
func (m *tlsNode) rotate(t *testing.T, by *transporttest.CA, trusted ...*transporttest.CA) {
	t.Helper()
	by.Issue(t, m.dir, transporttest.CertSpec{Cluster: "billing", Node: m.node}, trusted...)
}

func TestTLS_RotateCA(t *testing.T) {
	first, second := transporttest.NewCA(t), transporttest.NewCA(t)
	a, b := newTLSNode(t, first, 1), newTLSNode(t, first, 2)
	bothWays := func(when string) {
		t.Helper()
		requireConn(t, a.network, b.addr, b.in, when)
		requireConn(t, b.network, a.addr, a.in, when)
	}
	old := requireConn(t, a.network, b.addr, b.in, "before")
	bothWays("before")

	// Update one node at a time. Both directions must work after every step.
	a.rotate(t, first, first, second)
	bothWays("a trusts both")
	b.rotate(t, first, first, second)
	bothWays("b trusts both")
	a.rotate(t, second, first, second)
	bothWays("a has its new certificate")
	b.rotate(t, second, first, second)
	bothWays("b has its new certificate")
	a.rotate(t, second)
	bothWays("a trusts only the new CA")
	b.rotate(t, second)
	bothWays("b trusts only the new CA")

	send(t, old, "still")
	require.Equal(t, "still", b.in.next(t), "established connections must survive rotation")
	late := newTLSNode(t, first, 3)
	for _, ends := range []struct{ from, to *tlsNode }{{late, a}, {a, late}} {
		_, err := dialTCP(t, ends.from.network, ends.to.addr)
		require.ErrorIs(t, err, transport.ErrRejected, "dial from %d to %d", ends.from.node, ends.to.node)
	}
}

// Dialing and accepting must each trigger a reload.
func TestTLS_ReloadOnDialAndAccept(t *testing.T) {
	first, second := transporttest.NewCA(t), transporttest.NewCA(t)
	server, client := newTLSNode(t, first, 1), newTLSNode(t, first, 2)
	requireConn(t, client.network, server.addr, server.in, "before")
	server.rotate(t, second, first)
	client.rotate(t, first, second)
	requireConn(t, client.network, server.addr, server.in, "after")
}
