// Package palisade benchmarks a Palisade cluster. With Driver, each
// node shares a process with its workers, as it would in a service. With
// ClientDriver, the workers use clients. Both use the default settings and, like the
// other systems, no TLS unless the workload asks for it.
package palisade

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

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport/certs"
)

// Cluster is a running cluster.
type Cluster struct {
	spawn   func(dir, name, role string) (*process.Process, error)
	dir     string
	groups  int
	certs   string
	ports   *process.Ports
	nodes   []*process.Process
	clients []*process.Process // see driver.Config.ClientProcesses

	logBandwidth int
	syncTime     time.Duration
	tags         []string // result of Tags, once known

	proxies []func() // stop functions; nil unless Config.Delay is set
}

// Driver starts Palisade clusters.
type Driver struct{}

// Name implements driver.Driver.
func (Driver) Name() string { return "palisade" }

// Version implements driver.Driver.
func (Driver) Version() string { return "this checkout" }

// Missing implements driver.Driver. Palisade is linked into the benchmark.
func (Driver) Missing() string { return "" }

// DefaultGroups implements driver.Sharded.
func (Driver) DefaultGroups() int { return member.DefaultGroups }

// Open implements driver.Driver.
func (Driver) Open(ctx context.Context, s driver.Config) (driver.Cluster, error) { return Open(ctx, s) }

// GroupsDriver is like Driver, with another number of groups.
type GroupsDriver struct {
	Driver
	Groups int
}

// Name implements driver.Driver.
func (d GroupsDriver) Name() string { return fmt.Sprint("groups-", d.Groups) }

// Variant implements driver.Variant.
func (GroupsDriver) Variant() {}

// Open implements driver.Driver.
func (d GroupsDriver) Open(ctx context.Context, s driver.Config) (driver.Cluster, error) {
	s.Groups = d.Groups
	return Open(ctx, s)
}

// PreviousDriver is like Driver, but uses an earlier build of this benchmark for the nodes.
type PreviousDriver struct{ Program string }

// Name implements driver.Driver.
func (PreviousDriver) Name() string { return "previous" }

// Version implements driver.Driver.
func (d PreviousDriver) Version() string { return filepath.Base(d.Program) }

// Missing implements driver.Driver.
func (PreviousDriver) Missing() string { return "" }

// Variant implements driver.Variant.
func (PreviousDriver) Variant() {}

// Open implements driver.Driver.
func (d PreviousDriver) Open(ctx context.Context, s driver.Config) (driver.Cluster, error) {
	s.Program = d.Program
	return Open(ctx, s)
}

func spawner(program string) func(dir, name, role string) (*process.Process, error) {
	if program == "" {
		return process.StartRole
	}
	return func(dir, name, role string) (*process.Process, error) {
		return process.StartRoleOf(program, dir, name, role)
	}
}

// Open starts the nodes and waits until they are ready and their leaders have settled.
func Open(ctx context.Context, s driver.Config) (*Cluster, error) {
	members := cmp.Or(s.Members, driver.Members)
	count := members
	if s.Delay > 0 {
		count += members
	}
	ports, err := process.ReservePorts(count)
	if err != nil {
		return nil, err
	}
	c := &Cluster{spawn: spawner(s.Program), dir: s.Dir, groups: s.Groups, ports: ports, nodes: make([]*process.Process, members)}
	c.logBandwidth, c.syncTime = s.LogBandwidth, s.SyncTime
	if s.TLS {
		c.certs = filepath.Join(s.Dir, "certs")
		request := certs.Request{Cluster: clusterName, Member: true, Clients: []string{clientName, floodName}}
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
	for range s.ClientProcesses {
		if err := c.startClient(ctx); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// startClient adds a client process.
func (c *Cluster) startClient(ctx context.Context) error {
	proc, err := c.spawn(c.dir, fmt.Sprint("client", len(c.clients)+1), Role)
	if err != nil {
		return err
	}
	c.clients = append(c.clients, proc)
	return proc.Call(ctx, "Connect", c.seeds(), &process.Empty{})
}

func nodeName(i int) string { return fmt.Sprint("node", i+1) }

// start starts a node's process and opens the node.
func (c *Cluster) start(ctx context.Context, i int) error {
	args := c.openArgs(i, c.ports.Address(i))
	if c.proxies != nil {
		args.Advertise = c.proxyAddress(i)
	}
	if err := os.MkdirAll(args.Dir, 0o755); err != nil {
		return err
	}
	proc, err := c.spawn(c.dir, nodeName(i), Role)
	if err != nil {
		return err
	}
	c.nodes[i] = proc
	return proc.Call(ctx, "Open", args, &process.Empty{})
}

func (c *Cluster) openArgs(i int, listen string) OpenArgs {
	args := OpenArgs{
		Dir: filepath.Join(c.dir, nodeName(i)), NodeID: nodeNumber(i), Peers: map[number]string{}, Listen: listen,
		Groups: c.groups, Certs: c.certs, LogBandwidth: c.logBandwidth, SyncTime: c.syncTime,
	}
	for j := range c.nodes {
		args.Peers[nodeNumber(j)] = c.ports.Address(j)
	}
	return args
}

func (c *Cluster) waitReady(ctx context.Context, i int, reply *ReadyReply) error {
	return c.nodes[i].Call(ctx, "WaitReady", process.Empty{}, reply)
}

func nodeNumber(i int) number { return number(i + 1) }

// Pools implements driver.Cluster.
func (c *Cluster) Pools() []driver.Pool {
	var pools []driver.Pool
	for _, p := range c.nodes {
		pools = append(pools, p.Pool())
	}
	return pools
}

// PIDs implements driver.Cluster.
func (c *Cluster) PIDs() []int { return process.PIDs(c.nodes) }

// Close implements driver.Cluster.
func (c *Cluster) Close() error {
	defer c.ports.Free()
	for _, stop := range c.proxies {
		defer stop()
	}
	var err error
	for _, p := range c.clients {
		err = errors.Join(err, p.Kill()) // a clean shutdown would wait for the release of every lease
	}
	return errors.Join(err, process.StopAll(c.nodes, syscall.SIGTERM))
}

// Leader implements driver.LeaderKiller.
func (c *Cluster) Leader(ctx context.Context, key string) (int, error) {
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

// Kill implements driver.LeaderKiller.
func (c *Cluster) Kill(i int) error { return c.nodes[i].Kill() }

// Stop implements driver.Stopper.
func (c *Cluster) Stop(i int) error { return c.nodes[i].Stop(syscall.SIGTERM) }

// RestartMember implements driver.LeaderKiller.
func (c *Cluster) RestartMember(ctx context.Context, i int) error {
	if err := c.start(ctx, i); err != nil {
		return err
	}
	return c.waitReady(ctx, i, &ReadyReply{})
}

// Hold implements driver.HolderStarter.
func (c *Cluster) Hold(ctx context.Context, key string, ttl time.Duration) (driver.Holder, error) {
	leader, err := c.Leader(ctx, key)
	if err != nil {
		return nil, err
	}
	h := &memberHolder{cluster: c, member: (leader + 1) % driver.Members}
	return h, c.nodes[h.member].Call(ctx, "Hold", HoldArgs{key, ttl}, &process.Empty{})
}

// memberHolder is a node that holds a key.
type memberHolder struct {
	cluster *Cluster
	member  int
}

func (h *memberHolder) Pool() driver.Pool { return h.cluster.nodes[(h.member+1)%driver.Members].Pool() }
func (h *memberHolder) Kill() error       { return h.cluster.Kill(h.member) }

func (h *memberHolder) Restore(ctx context.Context) error {
	return h.cluster.RestartMember(ctx, h.member)
}

// Fill implements driver.Loader.
func (c *Cluster) Fill(ctx context.Context, i int, l driver.Load) error {
	return c.clients[i].Call(ctx, "Fill", l, &process.Empty{})
}

// Stats implements driver.Loader.
func (c *Cluster) Stats(ctx context.Context) ([]driver.Stats, error) {
	return process.CallAll[driver.Stats](ctx, c.nodes, "Stats")
}

// ClientStats implements driver.Loader.
func (c *Cluster) ClientStats(ctx context.Context) ([]driver.Stats, error) {
	return process.CallAll[driver.Stats](ctx, c.clients, "Stats")
}

// Restart implements driver.Loader.
func (c *Cluster) Restart(ctx context.Context) error {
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

// Rebuild implements driver.Loader.
func (c *Cluster) Rebuild(ctx context.Context, i, leases int) error {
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
