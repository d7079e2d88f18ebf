package driver

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport"
)

// PalisadeClients starts the same members as Palisade, but runs the workers on
// clients. As with etcd, the clients share the benchmark process.
type PalisadeClients struct{ Palisade }

// Name implements Driver.
func (PalisadeClients) Name() string { return "clients" }

// Open implements Driver.
func (PalisadeClients) Open(ctx context.Context, s Config) (Cluster, error) {
	members, err := openPalisade(ctx, s)
	if err != nil {
		return nil, err
	}
	c := &palisadeClientCluster{Stopper: members, Replacer: members, Counter: members, members: members}
	for range Members {
		if s.ClientPerWorker {
			c.pools = append(c.pools, loadgen.NewPool(c.connectReady))
			continue
		}
		client, err := connectPalisade(ctx, members.seeds(), members.clientTLS(), TTL)
		if err == nil {
			c.clients = append(c.clients, client)
			c.pools = append(c.pools, newPalisadePool(client))
			err = client.WaitAvailable(ctx)
		}
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// palisadeClientCluster does not embed palisadeCluster, whose capacity workloads run on members.
type palisadeClientCluster struct {
	Stopper
	Replacer
	Counter
	members *palisadeCluster
	clients []*coordinator.Coordinator
	pools   []*loadgen.Pool
	spares  int // opened so far
}

// Pools implements Cluster.
func (c *palisadeClientCluster) Pools() []Pool { return LocalPools(c.pools) }

// PIDs implements Cluster.
func (c *palisadeClientCluster) PIDs() []int { return c.members.PIDs() }

// Close implements Cluster.
func (c *palisadeClientCluster) Close() error {
	err := loadgen.CloseAll(c.pools)
	for _, client := range c.clients {
		err = errors.Join(err, client.Close())
	}
	return errors.Join(err, c.members.Close())
}

// Connect implements Connector.
func (c *palisadeClientCluster) Connect(ctx context.Context) (loadgen.Locker, error) {
	return c.Dial(ctx, TTL)
}

// connectReady is like Connect, but waits until the client is ready.
func (c *palisadeClientCluster) connectReady(ctx context.Context) (loadgen.Locker, error) {
	client, err := connectPalisade(ctx, c.members.seeds(), c.members.clientTLS(), TTL)
	if err != nil {
		return nil, err
	}
	if err := client.WaitAvailable(ctx); err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return &palisadeClientLocker{palisadeLocker{node: client}}, nil
}

// NewClient implements ClientServer.
func (c *palisadeClientCluster) NewClient(ctx context.Context) (Client, error) {
	node, err := connectPalisade(ctx, c.members.seeds(), c.members.clientTLS(), TTL)
	if err != nil {
		return nil, err
	}
	return palisadeFloodClient{node}, nil
}

// OpenSpare implements Connector.
func (c *palisadeClientCluster) OpenSpare(ctx context.Context) (loadgen.Locker, error) {
	ports, err := process.ReservePorts(1)
	if err != nil {
		return nil, err
	}
	defer ports.Free()
	cfg := c.members.openArgs(len(c.members.nodes)+c.spares, ports.Address(0)).config()
	cfg.TTL = TTL
	cfg.Logger = slog.New(slog.DiscardHandler)
	c.spares++
	spare, err := member.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return &palisadeClientLocker{palisadeLocker{node: spare}}, nil
}

// Stats implements Connector.
func (c *palisadeClientCluster) Stats(ctx context.Context) ([]Stats, error) {
	return c.members.Stats(ctx)
}

// Applications implements ApplicationHost.
func (c *palisadeClientCluster) Applications(ctx context.Context) ([]*process.Process, error) {
	for range Members {
		if err := c.members.startClient(ctx); err != nil {
			return nil, err
		}
	}
	return c.members.clients, nil
}

// Terms implements ApplicationHost.
func (c *palisadeClientCluster) Terms(ctx context.Context) ([]uint64, error) {
	return c.members.Terms(ctx)
}

// Hold implements HolderStarter.
func (c *palisadeClientCluster) Hold(ctx context.Context, key string, ttl time.Duration) (Holder, error) {
	lock := HolderArgs{System: PalisadeClients{}.Name(), Address: c.members.seeds(), Key: key, TTL: ttl}
	return startHolder(ctx, c.members.dir, lock, c.pools[1])
}

// dialPalisade returns a locker with a dedicated client. seeds is a comma-separated list.
func dialPalisade(ctx context.Context, seeds string, ttl time.Duration) (loadgen.Locker, error) {
	return dialPalisadeTLS(ctx, seeds, transport.Insecure, ttl)
}

func dialPalisadeTLS(ctx context.Context, seeds string, tls transport.TLS, ttl time.Duration) (loadgen.Locker, error) {
	client, err := connectPalisade(ctx, seeds, tls, ttl)
	if err != nil {
		return nil, err
	}
	return &palisadeClientLocker{palisadeLocker{node: client}}, nil
}

func connectPalisade(ctx context.Context, seeds string, tls transport.TLS, ttl time.Duration) (*coordinator.Coordinator, error) {
	return coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: clusterName, Seeds: strings.Split(seeds, ","), TLS: tls, TTL: ttl, Logger: slog.New(slog.DiscardHandler),
	})
}

// palisadeClientLocker is a locker that owns its coordinator.
type palisadeClientLocker struct{ palisadeLocker }

func (l *palisadeClientLocker) Close() error { return l.node.Close() }
