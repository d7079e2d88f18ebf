package palisade

import (
	"context"
	"strings"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/driver/flood"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/transport"
)

// The names in the clients' certificates.
const (
	clientName = "bench"
	floodName  = "flood"
)

// clientTLS returns the credentials of every client but those of a flood.
func (c *Cluster) clientTLS() transport.TLS {
	return tlsFiles(c.certs, transport.Identity{Client: clientName})
}

// Dial implements driver.Sharer.
func (c *clientCluster) Dial(ctx context.Context, ttl time.Duration) (loadgen.Locker, error) {
	return dial(ctx, c.members.seeds(), c.members.clientTLS(), ttl)
}

// StartFlood implements driver.Sharer.
func (c *clientCluster) StartFlood(ctx context.Context, kind driver.Flood) (driver.Flooder, error) {
	return flood.Start(ctx, c.members.dir, flood.Config{
		System:    ClientDriver{}.Name(),
		Kind:      kind,
		Addresses: strings.Split(c.members.seeds(), ","),
		Certs:     c.members.certs,
	})
}

// DialFlood is a flood.Dialer. The client chooses its member itself.
func DialFlood(ctx context.Context, cfg flood.Config, _ int) (flood.Client, error) {
	tls := tlsFiles(cfg.Certs, transport.Identity{Client: floodName})
	client, err := connect(ctx, strings.Join(cfg.Addresses, ","), tls, driver.TTL)
	if err != nil {
		return nil, err
	}
	return floodClient{client}, nil
}

// floodClient implements flood.Holder and driver.Client.
type floodClient struct{ node *coordinator.Coordinator }

func (c floodClient) Acquire(ctx context.Context, key string) (driver.Lease, error) {
	lease, err := c.node.Acquire(ctx, key)
	if err != nil {
		return nil, err
	}
	return lease, nil
}

func (c floodClient) Pair(ctx context.Context, key string) error {
	lease, err := c.node.Acquire(ctx, key)
	if err != nil {
		return err
	}
	return lease.Release(ctx)
}

func (c floodClient) Read(ctx context.Context, key string) error {
	_, err := c.node.Inspect(ctx, key)
	return err
}

func (c floodClient) Watch(ctx context.Context, key string, changed func()) error {
	for _, err := range c.node.Watch(ctx, key) {
		if err != nil {
			return err
		}
		changed()
	}
	return nil
}

func (c floodClient) Hold(ctx context.Context, l driver.Load) error {
	return new(load).fill(ctx, c.node, l)
}

func (c floodClient) List(ctx context.Context, prefix string) error {
	for _, err := range c.node.List(ctx, prefix) {
		if err != nil {
			return err
		}
	}
	return nil
}

func (c floodClient) Close() error { return c.node.Close() }
