package integration

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

// certificateDirs holds the TLS files of each process in a test, by DNS name.
type certificateDirs struct {
	t      *testing.T
	dirs   map[string]string
	mapper transport.Mapper
}

var trustRules = transport.DNSMapper(transport.NameRules{
	Members: []string{"node-{name}.test", "*.members.test"},
	Clients: []string{"{name}.apps.test"},
	Admins:  []string{"{name}.ops.test"},
})

func newCertificateDirs(t *testing.T) *certificateDirs {
	return &certificateDirs{t: t, dirs: map[string]string{}, mapper: trustRules}
}

// issue creates or replaces the files for name. If expires is zero, the certificate lasts a year.
func (d *certificateDirs) issue(name string, ca *tlstest.CA, expires time.Time, trusted ...*tlstest.CA) transport.TLS {
	if d.dirs[name] == "" {
		d.dirs[name] = d.t.TempDir()
	}
	files := ca.Issue(d.t, d.dirs[name], tlstest.CertSpec{DNSNames: []string{name}, NotAfter: expires}, trusted...)
	files.Mapper = d.mapper
	return files
}

func nodeName(node int) string { return fmt.Sprintf("node-%d.test", node) }

// newTrustCluster starts three members with the default election timeout and the given files. Node
// 1 uses files[0], and so on. The remaining nodes use the last one.
func newTrustCluster(t *testing.T, log io.Writer, files ...transport.TLS) *harness.Cluster {
	return harness.New(t, 3, harness.Layout(2, 3), locktest.WithConfig(func(node int, cfg *member.Config) {
		cfg.TLS = files[min(node, len(files))-1]
		cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
		cfg.ElectionTimeout = member.DefaultElectionTimeout
		cfg.TTL = trustTTL
	}))
}

const trustTTL = 10 * time.Second

func addTLSClient(c *harness.Cluster, files transport.TLS) *harness.Node {
	return c.AddClient(func(cfg *coordinator.ClientConfig) {
		cfg.Name = ""
		cfg.TLS = files
		cfg.TTL = trustTTL
	})
}

func TestTrust_AdminLosesItsRights(t *testing.T) {
	testutil.Integration(t)
	const alice = "alice.ops.test"
	for _, event := range []string{"certificate expires", "CA is removed", "Mapper denies it"} {
		runInBubble(t, event, func(t *testing.T) {
			ca, adminCA := tlstest.NewCA(t), tlstest.NewCA(t)
			d := newCertificateDirs(t)
			eventTime := time.Now().Add(20 * time.Second)
			var adminExpires time.Time
			if event == "certificate expires" {
				adminExpires = eventTime
			}
			adminFiles := d.issue(alice, adminCA, adminExpires, ca)

			var denied atomic.Bool
			d.mapper = transport.MapperFunc(func(chains [][]*x509.Certificate) (transport.Identity, error) {
				if denied.Load() && chains[0][0].DNSNames[0] == alice {
					return transport.Identity{}, errors.New("on the deny list")
				}
				return trustRules.Identify(chains)
			})
			c := newTrustCluster(t, io.Discard, d.issue("*.members.test", ca, time.Time{}, ca, adminCA))
			admin := addTLSClient(c, adminFiles)

			revoked := c.Node(1).Acquire(t, "revoked")
			require.NoError(t, admin.Coordinator().Revoke(harness.Context(t), "revoked", revoked.Token(), "test"))
			kept := c.Node(1).Acquire(t, "kept")
			admin.StartAcquire(t, "kept")
			c.Node(1).WaitQueueLen(t, "kept", 1)
			adminLease := admin.Acquire(t, "admin")

			time.Sleep(time.Until(eventTime))
			switch event {
			case "CA is removed":
				d.issue("*.members.test", ca, time.Time{})
			case "Mapper denies it":
				denied.Store(true)
			}
			time.Sleep(time.Minute)

			require.Error(t, admin.Coordinator().Revoke(harness.Context(t), "kept", kept.Token(), "test"))
			harness.RequireRenewal(t, kept, trustTTL)
			require.ErrorIs(t, adminLease.Err(), coordinator.ErrLeaseLost)
			c.Node(1).WaitQueueLen(t, "kept", 0)
		})
	}
}

// The streams of Raft, of reports and of the relay all close, in both directions.
func TestTrust_ExpiredMemberIsDisconnected(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		ca := tlstest.NewCA(t)
		d := newCertificateDirs(t)
		expires := time.Now().Add(20 * time.Second)
		c := newTrustCluster(t, io.Discard, d.issue(nodeName(1), ca, expires), d.issue("*.members.test", ca, time.Time{}))
		c.MoveAllLeaders(t, 1)
		lost := c.Node(1).Acquire(t, "lost")
		client := addTLSClient(c, d.issue("worker.apps.test", ca, time.Time{}))
		kept := client.Acquire(t, "kept")

		time.Sleep(time.Until(expires) + 2*trustTTL)
		require.ErrorIs(t, lost.Err(), coordinator.ErrLeaseLost)
		harness.RequireRenewal(t, kept, trustTTL)
		// A route for which nothing waits may name its old member until it is used.
		for _, g := range client.Status().Groups {
			client.Inspect(t, c.KeyIn(g.Group, "any"))
		}
		require.Zero(t, servedBy(client, c.Node(1)))
		applied := c.Node(1).GroupStatus("lost").AppliedIndex
		harness.Release(t, client.Acquire(t, "lost"))
		time.Sleep(time.Second)
		require.Equal(t, applied, c.Node(1).GroupStatus("lost").AppliedIndex)
		for _, peer := range c.Node(1).Status().Peers {
			require.ErrorIs(t, peer.Err, coordinator.ErrPeerRejected)
		}

		d.issue(nodeName(1), ca, time.Time{})
		testutil.Poll(t, "node 1 to catch up", func() bool { return c.Node(1).GroupStatus("lost").AppliedIndex > applied })
		harness.Release(t, c.Node(1).Acquire(t, "lost"))
	})
}

// The round trip is 280 ms, so a new stream would take most of an election timeout.
func TestTrust_RotationIsHarmless(t *testing.T) {
	testutil.Integration(t)
	const latency = 140 * time.Millisecond
	for _, rotation := range []string{"same CA", "new CA"} {
		runInBubble(t, rotation, func(t *testing.T) {
			first, second := tlstest.NewCA(t), tlstest.NewCA(t)
			d := newCertificateDirs(t)
			names := []string{nodeName(1), nodeName(2), nodeName(3), "worker.apps.test"}
			issueAll := func(ca *tlstest.CA, expires time.Time, trusted ...*tlstest.CA) (files []transport.TLS) {
				for _, name := range names {
					files = append(files, d.issue(name, ca, expires, trusted...))
				}
				return files
			}
			var expires time.Time
			if rotation == "same CA" {
				expires = time.Now().Add(time.Minute)
			}
			files := issueAll(first, expires)
			var log testutil.Buffer
			c := newTrustCluster(t, &log, files[:3]...)
			holders := append(c.Nodes(), addTLSClient(c, files[3]))
			var leases []*coordinator.Lease
			for _, n := range holders {
				for group := 1; group <= 2; group++ {
					leases = append(leases, n.Acquire(t, c.KeyIn(group, fmt.Sprint("key-", n.ID()))))
				}
			}
			delayLinks(c, latency)
			time.Sleep(trustTTL)
			terms := func() (terms []uint64) {
				for _, g := range c.Node(1).Status().Groups {
					terms = append(terms, g.Term)
				}
				return terms
			}
			before := terms()

			if rotation == "same CA" {
				issueAll(first, time.Time{})
			} else {
				issueAll(first, time.Time{}, first, second)
				time.Sleep(20 * time.Second)
				// Each process rotates after the previous one has replaced its streams.
				for _, name := range names {
					d.issue(name, second, time.Time{}, first, second)
					time.Sleep(30 * time.Second)
				}
				// Only the roots change, because a new certificate would also cause new streams.
				for _, f := range files {
					roots, err := os.ReadFile(f.CAFile)
					require.NoError(t, err)
					_, withoutFirst := pem.Decode(roots)
					require.NoError(t, os.WriteFile(f.CAFile, withoutFirst, 0o600))
				}
			}
			time.Sleep(time.Minute + trustTTL)

			require.Equal(t, before, terms())
			require.NotContains(t, log.String(), "no longer trusted", "every stream is replaced in time")
			for _, lease := range leases {
				harness.RequireRenewal(t, lease, trustTTL)
			}
		})
	}
}
