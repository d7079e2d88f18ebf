package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport/certs"
)

// This file benchmarks a Palisade cluster. With Palisade, each
// node shares a process with its workers, as it would in a service. With
// PalisadeClients, the workers use clients. Both use the default settings and, like the
// other systems, no TLS unless the workload asks for it.

// palisadeCluster is a running cluster.
type palisadeCluster struct {
	spawn   func(dir, name, role string) (*process.Process, error)
	dir     string
	groups  int
	certs   string
	ports   *process.Ports
	vacant  string // a reserved address at which no node listens
	nodes   []*process.Process
	clients []*process.Process // see Config.ClientProcesses

	maxClientBytes int
	logBandwidth   int
	tags           []string // result of Tags, once known

	delay   time.Duration
	proxies []func() // stop functions; nil unless Config.Delay is set

	database *database // nil until the first update or Transact
}

// Palisade starts Palisade clusters.
type Palisade struct{}

// Name implements Driver.
func (Palisade) Name() string { return "palisade" }

// Version implements Driver.
func (Palisade) Version() string { return "this checkout" }

// Missing implements Driver. Palisade is linked into the benchmark.
func (Palisade) Missing() string { return "" }

// DefaultGroups implements Sharded.
func (Palisade) DefaultGroups() int { return member.DefaultGroups }

// Open implements Driver.
func (Palisade) Open(ctx context.Context, s Config) (Cluster, error) { return openPalisade(ctx, s) }

// PalisadeGroups is like Palisade, with another number of groups.
type PalisadeGroups struct {
	Palisade
	Groups int
}

// Name implements Driver.
func (d PalisadeGroups) Name() string { return fmt.Sprint("groups-", d.Groups) }

// Open implements Driver.
func (d PalisadeGroups) Open(ctx context.Context, s Config) (Cluster, error) {
	s.Groups = d.Groups
	return openPalisade(ctx, s)
}

// PalisadePrevious is like Palisade, but uses an earlier build of this benchmark for the nodes.
type PalisadePrevious struct {
	Palisade
	Program string
	Clients bool // the workers use clients of this build, as with PalisadeClients
}

// Name implements Driver.
func (PalisadePrevious) Name() string { return "previous" }

// Version implements Driver.
func (d PalisadePrevious) Version() string { return filepath.Base(d.Program) }

// Open implements Driver.
func (d PalisadePrevious) Open(ctx context.Context, s Config) (Cluster, error) {
	s.Program = d.Program
	if d.Clients {
		return PalisadeClients{}.Open(ctx, s)
	}
	return openPalisade(ctx, s)
}

func spawner(program string) func(dir, name, role string) (*process.Process, error) {
	if program == "" {
		return process.StartRole
	}
	return func(dir, name, role string) (*process.Process, error) {
		return process.StartRoleOf(program, dir, name, role)
	}
}

// openPalisade starts the nodes and waits until they are ready and their leaders have settled.
func openPalisade(ctx context.Context, s Config) (*palisadeCluster, error) {
	members := cmp.Or(s.Members, Members)
	count := members
	if s.Delay > 0 {
		count += members
	}
	ports, err := process.ReservePorts(count + 1)
	if err != nil {
		return nil, err
	}
	c := &palisadeCluster{spawn: spawner(s.Program), dir: s.Dir, groups: s.Groups, ports: ports, nodes: make([]*process.Process, members)}
	c.vacant = ports.Address(count)
	c.logBandwidth = s.LogBandwidth
	c.delay = s.Delay
	if s.ClientProcesses > 0 {
		c.maxClientBytes = 1 << 30 // for a million leases of one tenant
	}
	if s.TLS {
		c.certs = filepath.Join(s.Dir, "certs")
		request := certs.Request{Cluster: clusterName, Member: true, Clients: []string{clientName, floodName}}
		for tenant := range Tenants {
			request.Clients = append(request.Clients, tenantName(tenant))
		}
		if _, err := certs.Ensure(c.certs, request); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if s.Delay > 0 {
		for i := range c.nodes {
			if err := c.startProxy(i, s.Delay); err != nil {
				return nil, errors.Join(err, c.Close())
			}
		}
	}
	for i := range c.nodes {
		if err := c.start(ctx, i); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	for i := range c.nodes {
		if err := c.waitReady(ctx, i, &ReadyReply{}); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if err := c.waitSettled(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	if s.Routed {
		if err := c.startRouters(ctx); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	for range s.ClientProcesses {
		if err := c.startClient(ctx); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// startClient adds a client process.
func (c *palisadeCluster) startClient(ctx context.Context) error {
	proc, err := c.spawn(c.dir, fmt.Sprint("client", len(c.clients)+1), palisadeRole)
	if err != nil {
		return err
	}
	c.clients = append(c.clients, proc)
	return proc.Call(ctx, "Connect", c.seeds(), &process.Empty{})
}

func nodeName(i int) string { return fmt.Sprint("node", i+1) }

// start starts a node's process and opens the node.
func (c *palisadeCluster) start(ctx context.Context, i int) error {
	args := c.openArgs(i, c.ports.Address(i))
	if c.proxies != nil {
		args.Advertise = c.proxyAddress(i)
	}
	if err := os.MkdirAll(args.Dir, 0o755); err != nil {
		return err
	}
	proc, err := c.spawn(c.dir, nodeName(i), palisadeRole)
	if err != nil {
		return err
	}
	c.nodes[i] = proc
	return proc.Call(ctx, "Open", args, &process.Empty{})
}

func (c *palisadeCluster) openArgs(i int, listen string) PalisadeOpenArgs {
	args := PalisadeOpenArgs{
		Dir: filepath.Join(c.dir, nodeName(i)), NodeID: nodeNumber(i), Peers: map[number]string{}, Listen: listen,
		Groups: c.groups, Certs: c.certs, LogBandwidth: c.logBandwidth, MaxClientBytes: c.maxClientBytes,
	}
	for j := range c.nodes {
		args.Peers[nodeNumber(j)] = c.ports.Address(j)
	}
	return args
}

func (c *palisadeCluster) waitReady(ctx context.Context, i int, reply *ReadyReply) error {
	return c.nodes[i].Call(ctx, "WaitAvailable", process.Empty{}, reply)
}

func nodeNumber(i int) number { return number(i + 1) }

// Pools implements Cluster.
func (c *palisadeCluster) Pools() []Pool {
	var pools []Pool
	for _, p := range c.nodes {
		pools = append(pools, p.Pool())
	}
	return pools
}

// PIDs implements Cluster.
func (c *palisadeCluster) PIDs() []int { return process.PIDs(c.nodes) }

// Close implements Cluster.
func (c *palisadeCluster) Close() error {
	defer c.ports.Free()
	for _, stop := range c.proxies {
		defer stop()
	}
	var err error
	for _, p := range c.clients {
		err = errors.Join(err, p.Kill()) // a clean shutdown would wait for the release of every lease
	}
	if c.database != nil {
		err = errors.Join(err, c.database.close())
	}
	return errors.Join(err, process.StopAll(c.nodes, syscall.SIGTERM))
}

// Leader implements LeaderKiller.
func (c *palisadeCluster) Leader(ctx context.Context, key string) (int, error) {
	if err := c.waitSettled(ctx); err != nil { // an earlier turn may have killed the leader
		return 0, err
	}
	var leader number
	if err := c.nodes[0].Call(ctx, "Leader", key, &leader); err != nil {
		return 0, err
	}
	if leader == 0 {
		return 0, fmt.Errorf("no leader for key %q", key)
	}
	return int(leader) - 1, nil
}

// Kill implements LeaderKiller.
func (c *palisadeCluster) Kill(i int) error { return c.nodes[i].Kill() }

// Stop implements Stopper.
func (c *palisadeCluster) Stop(i int) error { return c.nodes[i].Stop(syscall.SIGTERM) }

// RestartMember implements LeaderKiller.
func (c *palisadeCluster) RestartMember(ctx context.Context, i int) error {
	if err := c.start(ctx, i); err != nil {
		return err
	}
	return c.waitReady(ctx, i, &ReadyReply{})
}

// Replace implements Replacer. The next spare gets the member's address, so most seeds remain
// valid.
func (c *palisadeCluster) Replace(ctx context.Context, i int) error {
	successor := len(c.nodes) + i
	spare, err := c.spawn(c.dir, nodeName(successor), palisadeRole)
	if err != nil {
		return err
	}
	old := c.nodes[i]
	c.nodes[i] = spare
	err = spare.Call(ctx, "Open", c.openArgs(successor, c.vacant), &process.Empty{})
	if err == nil {
		err = spare.Call(ctx, "WaitSpare", process.Empty{}, &process.Empty{})
	}
	if err == nil {
		err = old.Call(ctx, "Shutdown", process.Empty{}, &process.Empty{})
	}
	if err == nil {
		err = spare.Call(ctx, "CheckMember", process.Empty{}, &process.Empty{})
	}
	c.vacant = c.ports.Address(i)
	return errors.Join(err, old.Stop(syscall.SIGTERM))
}

// Hold implements HolderStarter.
func (c *palisadeCluster) Hold(ctx context.Context, key string, ttl time.Duration) (Holder, error) {
	leader, err := c.Leader(ctx, key)
	if err != nil {
		return nil, err
	}
	h := &memberHolder{cluster: c, member: (leader + 1) % Members}
	return h, c.nodes[h.member].Call(ctx, "Hold", HoldArgs{key, ttl}, &process.Empty{})
}

// memberHolder is a node that holds a key.
type memberHolder struct {
	cluster *palisadeCluster
	member  int
}

func (h *memberHolder) Pool() Pool  { return h.cluster.nodes[(h.member+1)%Members].Pool() }
func (h *memberHolder) Kill() error { return h.cluster.Kill(h.member) }

func (h *memberHolder) Restore(ctx context.Context) error {
	return h.cluster.RestartMember(ctx, h.member)
}

// Applications implements ApplicationHost. The members are the applications.
func (c *palisadeCluster) Applications(context.Context) ([]*process.Process, error) {
	return c.nodes, nil
}

// Fill implements Loader.
func (c *palisadeCluster) Fill(ctx context.Context, i int, l Load) error {
	return c.clients[i].Call(ctx, "Fill", l, &process.Empty{})
}

// Stats implements Loader.
func (c *palisadeCluster) Stats(ctx context.Context) ([]Stats, error) {
	return process.CallAll[Stats](ctx, c.nodes, "Stats")
}

// ClientStats implements Loader.
func (c *palisadeCluster) ClientStats(ctx context.Context) ([]Stats, error) {
	return process.CallAll[Stats](ctx, c.clients, "Stats")
}

// Restart implements Loader.
func (c *palisadeCluster) Restart(ctx context.Context) error {
	for _, p := range c.nodes {
		if err := p.Kill(); err != nil {
			return err
		}
	}
	errs := make([]error, len(c.nodes))
	var wg sync.WaitGroup
	for i := range c.nodes {
		wg.Go(func() { errs[i] = c.RestartMember(ctx, i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Rebuild implements Loader.
func (c *palisadeCluster) Rebuild(ctx context.Context, i, leases int) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := errors.Join(c.Kill(i), os.RemoveAll(filepath.Join(c.dir, nodeName(i))), c.start(ctx, i)); err != nil {
		return err
	}
	for {
		var reply ReadyReply
		if err := c.waitReady(ctx, i, &reply); err != nil || reply.Leases == leases {
			return err
		}
		time.Sleep(settleInterval)
	}
}
