package palisade

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/driver/holder"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport"
)

// ClientDriver starts the same members as Driver, but runs the workers on
// clients. As with etcd, the clients share the benchmark process.
type ClientDriver struct{ Driver }

// Name implements driver.Driver.
func (ClientDriver) Name() string { return "clients" }

// Open implements driver.Driver.
func (ClientDriver) Open(ctx context.Context, s driver.Config) (driver.Cluster, error) {
	members, err := Open(ctx, s)
	if err != nil {
		return nil, err
	}
	c := &clientCluster{Stopper: members, Counter: members, members: members}
	for range driver.Members {
		client, err := connect(ctx, members.seeds(), members.clientTLS(), driver.TTL)
		if err == nil {
			c.clients = append(c.clients, client)
			c.pools = append(c.pools, newPool(client))
			err = client.WaitReady(ctx)
		}
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// clientCluster does not embed Cluster, whose capacity workloads run on members.
type clientCluster struct {
	driver.Stopper
	driver.Counter
	members *Cluster
	clients []*coordinator.Coordinator
	pools   []*loadgen.Pool
	spares  int // opened so far
}

// Pools implements driver.Cluster.
func (c *clientCluster) Pools() []driver.Pool { return driver.LocalPools(c.pools) }

// PIDs implements driver.Cluster.
func (c *clientCluster) PIDs() []int { return c.members.PIDs() }

// Close implements driver.Cluster.
func (c *clientCluster) Close() error {
	err := loadgen.CloseAll(c.pools)
	for _, client := range c.clients {
		err = errors.Join(err, client.Close())
	}
	return errors.Join(err, c.members.Close())
}

// Connect implements driver.Connector.
func (c *clientCluster) Connect(ctx context.Context) (loadgen.Locker, error) {
	return c.Dial(ctx, driver.TTL)
}

// NewClient implements driver.ClientServer.
func (c *clientCluster) NewClient(ctx context.Context) (driver.Client, error) {
	node, err := connect(ctx, c.members.seeds(), c.members.clientTLS(), driver.TTL)
	if err != nil {
		return nil, err
	}
	return floodClient{node}, nil
}

// OpenSpare implements driver.Connector.
func (c *clientCluster) OpenSpare(ctx context.Context) (loadgen.Locker, error) {
	ports, err := process.ReservePorts(1)
	if err != nil {
		return nil, err
	}
	defer ports.Free()
	cfg := c.members.openArgs(len(c.members.nodes)+c.spares, ports.Address(0)).config()
	cfg.TTL = driver.TTL
	cfg.Logger = slog.New(slog.DiscardHandler)
	c.spares++
	spare, err := member.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return &clientLocker{locker{node: spare}}, nil
}

// Stats implements driver.Connector.
func (c *clientCluster) Stats(ctx context.Context) ([]driver.Stats, error) {
	return c.members.Stats(ctx)
}

// Hold implements driver.HolderStarter.
func (c *clientCluster) Hold(ctx context.Context, key string, ttl time.Duration) (driver.Holder, error) {
	lock := holder.Lock{System: ClientDriver{}.Name(), Address: c.members.seeds(), Key: key, TTL: ttl}
	return holder.Start(ctx, c.members.dir, lock, c.pools[1])
}

// Dial returns a locker with a dedicated client. seeds is a comma-separated list.
func Dial(ctx context.Context, seeds string, ttl time.Duration) (loadgen.Locker, error) {
	return dial(ctx, seeds, transport.Insecure, ttl)
}

func dial(ctx context.Context, seeds string, tls transport.TLS, ttl time.Duration) (loadgen.Locker, error) {
	client, err := connect(ctx, seeds, tls, ttl)
	if err != nil {
		return nil, err
	}
	return &clientLocker{locker{node: client}}, nil
}

func connect(ctx context.Context, seeds string, tls transport.TLS, ttl time.Duration) (*coordinator.Coordinator, error) {
	return coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: clusterName, Seeds: strings.Split(seeds, ","), TLS: tls, TTL: ttl, Logger: slog.New(slog.DiscardHandler),
	})
}

// clientLocker is a locker that owns its coordinator.
type clientLocker struct{ locker }

func (l *clientLocker) Close() error { return l.node.Close() }
