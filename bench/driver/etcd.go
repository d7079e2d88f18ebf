package driver

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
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

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/transport/certs"
)

// This file benchmarks concurrency.Mutex on three etcd members. Each member
// runs in its own process with the default settings, which sync every write.
//
// The benchmark process has one client per member. Each worker has its own
// session, as concurrency.Mutex requires.

// Etcd starts etcd clusters.
type Etcd struct{}

// Name implements Driver.
func (Etcd) Name() string { return "etcd" }

// Version implements Driver.
func (Etcd) Version() string { return version.Version }

// Missing implements Driver. etcd is linked into the benchmark.
func (Etcd) Missing() string { return "" }

// etcdCluster has three members and one client per member.
type etcdCluster struct {
	dir     string
	pem     string         // certificate file, or empty for no TLS
	ports   *process.Ports // client ports, then peer ports
	servers [Members]*process.Process
	clients [Members]*clientv3.Client
	pools   [Members]*loadgen.Pool

	applications []*process.Process
}

// Open implements Driver.
func (Etcd) Open(ctx context.Context, s Config) (Cluster, error) {
	ports, err := process.ReservePorts(2 * Members)
	if err != nil {
		return nil, err
	}
	c := &etcdCluster{dir: s.Dir, ports: ports}
	if s.TLS {
		c.pem = filepath.Join(s.Dir, "etcd.pem")
		if err := writeEtcdCertificate(c.pem); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if err := c.open(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	if s.ClientPerWorker {
		for i := range c.pools {
			c.pools[i] = loadgen.NewPool(func(ctx context.Context) (loadgen.Locker, error) { return c.Dial(ctx, TTL) })
		}
	}
	return c, nil
}

func (c *etcdCluster) open(ctx context.Context) error {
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
		client, err := newEtcdClient(c.url(i), c.pem)
		if err != nil {
			return err
		}
		c.clients[i] = client
		c.pools[i] = loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return openEtcdLocker(client, TTL) })
	}
	return nil
}

func (c *etcdCluster) start(i int) (err error) {
	c.servers[i], err = process.StartRole(c.dir, etcdMemberName(i), etcdRole)
	return err
}

// join starts etcd in the running process of member i.
func (c *etcdCluster) join(ctx context.Context, i int, existing bool) error {
	args := EtcdOpenArgs{
		Name: etcdMemberName(i), Dir: filepath.Join(c.dir, etcdMemberName(i)), Existing: existing,
		ClientURL: c.url(i), PEM: c.pem, PeerURL: c.peerURL(i),
	}
	if err := os.MkdirAll(args.Dir, 0o700); err != nil {
		return err
	}
	for j := range c.servers {
		args.Cluster = append(args.Cluster, etcdMemberName(j)+"="+c.peerURL(j))
	}
	return c.servers[i].Call(ctx, "Open", args, &process.Empty{})
}

// endpoints returns the client URLs as a comma-separated list.
func (c *etcdCluster) endpoints() string {
	return strings.Join([]string{c.url(0), c.url(1), c.url(2)}, ",")
}

func (c *etcdCluster) peerURL(i int) string { return c.url(Members + i) }

func (c *etcdCluster) url(port int) string {
	if c.pem != "" {
		return "https://" + c.ports.Address(port)
	}
	return "http://" + c.ports.Address(port)
}

// writeEtcdCertificate writes a self-signed certificate and its key, for all members and clients.
func writeEtcdCertificate(path string) error {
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

func etcdTLSInfo(pem string) transport.TLSInfo {
	return transport.TLSInfo{CertFile: pem, KeyFile: pem + ".key", TrustedCAFile: pem, ClientCertAuth: true}
}

func etcdMemberName(i int) string { return fmt.Sprintf("member%d", i+1) }

// Pools implements Cluster.
func (c *etcdCluster) Pools() []Pool { return LocalPools(c.pools[:]) }

// PIDs implements Cluster.
func (c *etcdCluster) PIDs() []int { return process.PIDs(c.servers[:]) }

// Close implements Cluster.
func (c *etcdCluster) Close() error {
	defer c.ports.Free()
	errs := []error{loadgen.CloseAll(c.pools[:]), process.StopAll(c.applications, syscall.SIGTERM)}
	for _, client := range c.clients {
		if client != nil {
			errs = append(errs, client.Close())
		}
	}
	if c.applications != nil {
		// Each busy workload has its own cluster, whose clean shutdown would outlast most turns.
		for _, server := range c.servers {
			errs = append(errs, server.Kill())
		}
	}
	return errors.Join(append(errs, process.StopAll(c.servers[:], syscall.SIGTERM))...)
}

const etcdStatusTimeout = 10 * time.Second

// Leader implements LeaderKiller. All keys have the same leader.
func (c *etcdCluster) Leader(ctx context.Context, _ string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, etcdStatusTimeout)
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

// Kill implements LeaderKiller.
func (c *etcdCluster) Kill(i int) error { return c.servers[i].Kill() }

// Stop implements Stopper.
func (c *etcdCluster) Stop(i int) error { return c.servers[i].Stop(syscall.SIGTERM) }

// Counters implements Counter.
func (c *etcdCluster) Counters(ctx context.Context) ([]Counters, error) {
	return process.CallAll[Counters](ctx, c.servers[:], "Counters")
}

// RestartMember implements LeaderKiller.
func (c *etcdCluster) RestartMember(ctx context.Context, i int) error {
	if err := c.start(i); err != nil {
		return err
	}
	return c.join(ctx, i, true)
}

// Hold implements HolderStarter.
func (c *etcdCluster) Hold(ctx context.Context, key string, ttl time.Duration) (Holder, error) {
	lock := HolderArgs{System: Etcd{}.Name(), Address: c.ports.Address(0), Key: key, TTL: ttl}
	return startHolder(ctx, c.dir, lock, c.pools[1])
}

// Applications implements ApplicationHost. Each application knows all members.
func (c *etcdCluster) Applications(ctx context.Context) (_ []*process.Process, err error) {
	c.applications, err = startApplications(c.dir)
	for _, p := range c.applications {
		err = errors.Join(err, p.Call(ctx, "ConnectEtcd", c.endpoints(), &process.Empty{}))
	}
	return c.applications, err
}

// Terms implements ApplicationHost.
func (c *etcdCluster) Terms(ctx context.Context) ([]uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, etcdStatusTimeout)
	defer cancel()
	var highest uint64
	for i, client := range c.clients {
		status, err := client.Status(ctx, c.ports.Address(i))
		if err != nil {
			return nil, err
		}
		highest = max(highest, status.RaftTerm)
	}
	return []uint64{highest}, nil
}

// etcdRole is the child process role of a member.
const etcdRole = "etcd"

const etcdStartTimeout = time.Minute

// etcdServer is the RPC service of a member process.
type etcdServer struct{ etcd *embed.Etcd }

// newEtcdServer returns an unopened member.
func newEtcdServer() process.Service { return &etcdServer{} }

// EtcdOpenArgs configures a member.
type EtcdOpenArgs struct {
	Name, Dir          string
	ClientURL, PeerURL string
	PEM                string
	Cluster            []string // name=url of all members
	Existing           bool     // restart from existing data
}

// Open starts the member and waits until it has joined.
func (s *etcdServer) Open(args EtcdOpenArgs, _ *process.Empty) error {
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
		cfg.ClientTLSInfo, cfg.PeerTLSInfo = etcdTLSInfo(args.PEM), etcdTLSInfo(args.PEM)
	}
	cfg.LogLevel = "error"
	etcd, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	s.etcd = etcd
	timer := time.NewTimer(etcdStartTimeout)
	defer timer.Stop()
	select {
	case <-etcd.Server.ReadyNotify():
		return nil
	case err := <-etcd.Err():
		return err
	case <-timer.C:
		return fmt.Errorf("not ready within %v", etcdStartTimeout)
	}
}

// Counters reports the member's allocations and syncs.
func (s *etcdServer) Counters(_ process.Empty, c *Counters) error {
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
func (s *etcdServer) Close() error {
	if s.etcd != nil {
		s.etcd.Close()
	}
	return nil
}

// etcdLocker implements loadgen.Locker with a dedicated session.
type etcdLocker struct {
	session *concurrency.Session
	held    []*concurrency.Mutex
}

// newEtcdClient connects to a comma-separated list of members, with logging disabled.
func newEtcdClient(addresses, pem string) (_ *clientv3.Client, err error) {
	cfg := clientv3.Config{Endpoints: strings.Split(addresses, ","), DialTimeout: etcdStartTimeout, Logger: zap.NewNop()}
	if pem != "" {
		if cfg.TLS, err = etcdTLSInfo(pem).ClientConfig(); err != nil {
			return nil, err
		}
	}
	return clientv3.New(cfg)
}

// dialEtcd returns a locker with a dedicated client for the member at address.
func dialEtcd(_ context.Context, address string, ttl time.Duration) (loadgen.Locker, error) {
	client, err := newEtcdClient(address, "")
	if err != nil {
		return nil, err
	}
	return openEtcdLocker(client, ttl)
}

func openEtcdLocker(client *clientv3.Client, ttl time.Duration) (*etcdLocker, error) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(int(ttl/time.Second)))
	if err != nil {
		return nil, err
	}
	return &etcdLocker{session: session}, nil
}

// Acquire locks the keys sequentially, because concurrency.Mutex covers one key.
func (l *etcdLocker) Acquire(ctx context.Context, keys []string) error {
	for _, key := range keys {
		mutex := concurrency.NewMutex(l.session, "/"+key)
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		l.held = append(l.held, mutex)
	}
	return nil
}

// Release deletes several keys in one transaction. Mutex.Unlock would need a commit for each.
func (l *etcdLocker) Release(ctx context.Context) error {
	held := l.held
	l.held = nil
	switch len(held) {
	case 0:
		return nil
	case 1:
		return held[0].Unlock(ctx)
	}
	var deletes []clientv3.Op
	for _, mutex := range held {
		deletes = append(deletes, clientv3.OpDelete(mutex.Key()))
	}
	_, err := l.session.Client().Txn(ctx).Then(deletes...).Commit()
	return err
}

// Err implements Lease.
func (l *etcdLocker) Err() error {
	select {
	case <-l.session.Done():
		return errors.New("session expired")
	default:
		return nil
	}
}

func (l *etcdLocker) Close() error { return l.session.Close() }
