// Package etcd benchmarks concurrency.Mutex on three etcd members. Each member
// runs in its own process with the default settings, which sync every write.
//
// The benchmark process has one client per member. Each worker has its own
// session, as concurrency.Mutex requires.
package etcd

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/driver/holder"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/transport/certs"
)

// Driver starts etcd clusters.
type Driver struct{}

// Name implements driver.Driver.
func (Driver) Name() string { return "etcd" }

// Version implements driver.Driver.
func (Driver) Version() string { return version.Version }

// Missing implements driver.Driver. etcd is linked into the benchmark.
func (Driver) Missing() string { return "" }

// cluster has three members and one client per member.
type cluster struct {
	dir     string
	pem     string         // certificate file, or empty for no TLS
	ports   *process.Ports // client ports, then peer ports
	servers [driver.Members]*process.Process
	clients [driver.Members]*clientv3.Client
	pools   [driver.Members]*loadgen.Pool
}

// Open implements driver.Driver.
func (Driver) Open(ctx context.Context, s driver.Config) (driver.Cluster, error) {
	ports, err := process.ReservePorts(2 * driver.Members)
	if err != nil {
		return nil, err
	}
	c := &cluster{dir: s.Dir, ports: ports}
	if s.TLS {
		c.pem = filepath.Join(s.Dir, "etcd.pem")
		if err := writeCertificate(c.pem); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if err := c.open(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *cluster) open(ctx context.Context) error {
	opened := make(chan error, len(c.servers))
	for i := range c.servers {
		if err := c.start(i); err != nil {
			return err
		}
		// Join concurrently, because each member blocks until there is a quorum.
		go func() { opened <- c.join(ctx, i, false) }()
	}
	var errs []error
	for range c.servers {
		errs = append(errs, <-opened)
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	for i := range c.clients {
		client, err := newClient(c.url(i), c.pem)
		if err != nil {
			return err
		}
		c.clients[i] = client
		c.pools[i] = loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return openLocker(client, driver.TTL) })
	}
	return nil
}

func (c *cluster) start(i int) (err error) {
	c.servers[i], err = process.StartRole(c.dir, memberName(i), Role)
	return err
}

// join starts etcd in the running process of member i.
func (c *cluster) join(ctx context.Context, i int, existing bool) error {
	args := OpenArgs{
		Name: memberName(i), Dir: filepath.Join(c.dir, memberName(i)), Existing: existing,
		ClientURL: c.url(i), PEM: c.pem, PeerURL: c.peerURL(i),
	}
	if err := os.MkdirAll(args.Dir, 0o700); err != nil {
		return err
	}
	for j := range c.servers {
		args.Cluster = append(args.Cluster, memberName(j)+"="+c.peerURL(j))
	}
	return c.servers[i].Call(ctx, "Open", args, &process.Empty{})
}

func (c *cluster) peerURL(i int) string { return c.url(driver.Members + i) }

func (c *cluster) url(port int) string {
	if c.pem != "" {
		return "https://" + c.ports.Address(port)
	}
	return "http://" + c.ports.Address(port)
}

// writeCertificate writes a self-signed certificate and its key, for all members and clients.
func writeCertificate(path string) error {
	key, keyPEM, err := certs.NewKey()
	if err != nil {
		return err
	}
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	cert, err := certs.CA{Certificate: template, Key: key}.Sign(template, key.Public())
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(path, certs.EncodePEM(cert), 0o600), os.WriteFile(path+".key", keyPEM, 0o600))
}

func tlsInfo(pem string) transport.TLSInfo {
	return transport.TLSInfo{CertFile: pem, KeyFile: pem + ".key", TrustedCAFile: pem, ClientCertAuth: true}
}

func memberName(i int) string { return fmt.Sprintf("member%d", i+1) }

// Pools implements driver.Cluster.
func (c *cluster) Pools() []driver.Pool { return driver.LocalPools(c.pools[:]) }

// PIDs implements driver.Cluster.
func (c *cluster) PIDs() []int { return process.PIDs(c.servers[:]) }

// Close implements driver.Cluster.
func (c *cluster) Close() error {
	defer c.ports.Free()
	errs := []error{loadgen.CloseAll(c.pools[:])}
	for _, client := range c.clients {
		if client != nil {
			errs = append(errs, client.Close())
		}
	}
	return errors.Join(append(errs, process.StopAll(c.servers[:], syscall.SIGTERM))...)
}

const statusTimeout = 10 * time.Second

// Leader implements driver.LeaderKiller. All keys have the same leader.
func (c *cluster) Leader(ctx context.Context, _ string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	for i, client := range c.clients {
		status, err := client.Status(ctx, c.ports.Address(i))
		if err != nil {
			return 0, err
		}
		if status.Leader == status.Header.MemberId {
			return i, nil
		}
	}
	return 0, errors.New("no leader")
}

// Kill implements driver.LeaderKiller.
func (c *cluster) Kill(i int) error { return c.servers[i].Kill() }

// Stop implements driver.Stopper.
func (c *cluster) Stop(i int) error { return c.servers[i].Stop(syscall.SIGTERM) }

// Counters implements driver.Counter.
func (c *cluster) Counters(ctx context.Context) ([]driver.Counters, error) {
	return process.CallAll[driver.Counters](ctx, c.servers[:], "Counters")
}

// RestartMember implements driver.LeaderKiller.
func (c *cluster) RestartMember(ctx context.Context, i int) error {
	if err := c.start(i); err != nil {
		return err
	}
	return c.join(ctx, i, true)
}

// Hold implements driver.HolderStarter.
func (c *cluster) Hold(ctx context.Context, key string, ttl time.Duration) (driver.Holder, error) {
	lock := holder.Lock{System: Driver{}.Name(), Address: c.ports.Address(0), Key: key, TTL: ttl}
	return holder.Start(ctx, c.dir, lock, c.pools[1])
}

// Role is the child process role of a member.
const Role = "etcd"

const startTimeout = time.Minute

// Server is the RPC service of a member process.
type Server struct{ etcd *embed.Etcd }

// NewServer returns an unopened member.
func NewServer() process.Service { return &Server{} }

// OpenArgs configures a member.
type OpenArgs struct {
	Name, Dir          string
	ClientURL, PeerURL string
	PEM                string
	Cluster            []string // name=url of all members
	Existing           bool     // restart from existing data
}

// Open starts the member and waits until it has joined.
func (s *Server) Open(args OpenArgs, _ *process.Empty) error {
	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir = args.Name, args.Dir
	client, err := url.Parse(args.ClientURL)
	if err != nil {
		return err
	}
	peerURL, err := url.Parse(args.PeerURL)
	if err != nil {
		return err
	}
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = []url.URL{*client}, []url.URL{*client}
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = []url.URL{*peerURL}, []url.URL{*peerURL}
	cfg.InitialCluster = strings.Join(args.Cluster, ",")
	if args.Existing {
		cfg.ClusterState = embed.ClusterStateFlagExisting
	}
	if args.PEM != "" {
		cfg.ClientTLSInfo, cfg.PeerTLSInfo = tlsInfo(args.PEM), tlsInfo(args.PEM)
	}
	cfg.LogLevel = "error"
	etcd, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	s.etcd = etcd
	timer := time.NewTimer(startTimeout)
	defer timer.Stop()
	select {
	case <-etcd.Server.ReadyNotify():
		return nil
	case err := <-etcd.Err():
		return err
	case <-timer.C:
		return fmt.Errorf("not ready within %v", startTimeout)
	}
}

// Counters reports the member's allocations and syncs.
func (s *Server) Counters(_ process.Empty, c *driver.Counters) error {
	families, err := prometheus.DefaultGatherer.Gather()
	for _, f := range families {
		switch f.GetName() {
		case "go_memstats_alloc_bytes_total":
			c.Allocated = uint64(f.GetMetric()[0].GetCounter().GetValue())
		case "etcd_disk_wal_fsync_duration_seconds":
			c.Syncs = f.GetMetric()[0].GetHistogram().GetSampleCount()
		}
	}
	return err
}

// Close stops the member.
func (s *Server) Close() error {
	if s.etcd != nil {
		s.etcd.Close()
	}
	return nil
}

// locker implements loadgen.Locker with a dedicated session.
type locker struct {
	session *concurrency.Session
	held    []func(context.Context) error // unlock functions
}

// newClient connects to a comma-separated list of members, with logging disabled.
func newClient(addresses, pem string) (_ *clientv3.Client, err error) {
	cfg := clientv3.Config{Endpoints: strings.Split(addresses, ","), DialTimeout: startTimeout, Logger: zap.NewNop()}
	if pem != "" {
		if cfg.TLS, err = tlsInfo(pem).ClientConfig(); err != nil {
			return nil, err
		}
	}
	return clientv3.New(cfg)
}

// Dial returns a locker with a dedicated client for the member at address.
func Dial(_ context.Context, address string, ttl time.Duration) (loadgen.Locker, error) {
	client, err := newClient(address, "")
	if err != nil {
		return nil, err
	}
	return openLocker(client, ttl)
}

func openLocker(client *clientv3.Client, ttl time.Duration) (*locker, error) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(int(ttl/time.Second)))
	if err != nil {
		return nil, err
	}
	return &locker{session: session}, nil
}

// Acquire locks the keys sequentially, because concurrency.Mutex covers one key.
func (l *locker) Acquire(ctx context.Context, keys []string) error {
	for _, key := range keys {
		mutex := concurrency.NewMutex(l.session, "/"+key)
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		l.held = append(l.held, mutex.Unlock)
	}
	return nil
}

func (l *locker) Release(ctx context.Context) error {
	var errs []error
	for _, unlock := range slices.Backward(l.held) {
		errs = append(errs, unlock(ctx))
	}
	l.held = l.held[:0]
	return errors.Join(errs...)
}

// Err implements driver.Lease.
func (l *locker) Err() error {
	select {
	case <-l.session.Done():
		return errors.New("session expired")
	default:
		return nil
	}
}

func (l *locker) Close() error { return l.session.Close() }
