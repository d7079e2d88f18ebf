package driver

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/transport"
)

// The names in the clients' certificates.
const (
	clientName = "bench"
	floodName  = "flood"
)

func tenantName(tenant int) string { return fmt.Sprint("tenant-", tenant) }

// ConnectTenant implements MultiTenant.
func (c *palisadeClientCluster) ConnectTenant(ctx context.Context, tenant, seed int) (*coordinator.Coordinator, error) {
	tls := tlsFiles(c.members.certs, transport.Identity{Client: tenantName(tenant)})
	return connectPalisade(ctx, c.members.ports.Address(seed), tls, time.Minute)
}

// clientTLS returns the credentials of every client but those of a flood.
func (c *palisadeCluster) clientTLS() transport.TLS {
	return tlsFiles(c.certs, transport.Identity{Client: clientName})
}

// Dial implements Sharer.
func (c *palisadeClientCluster) Dial(ctx context.Context, ttl time.Duration) (loadgen.Locker, error) {
	return dialPalisadeTLS(ctx, c.members.seeds(), c.members.clientTLS(), ttl)
}

// StartFlood implements Sharer.
func (c *palisadeClientCluster) StartFlood(ctx context.Context, kind Flood) (Flooder, error) {
	return startFlood(ctx, c.members.dir, FloodConfig{
		System:    PalisadeClients{}.Name(),
		Kind:      kind,
		Addresses: strings.Split(c.members.seeds(), ","),
		Certs:     c.members.certs,
	})
}

// dialPalisadeFlood is a floodDialer. The client chooses its member itself.
func dialPalisadeFlood(ctx context.Context, cfg FloodConfig, _ int) (floodClient, error) {
	tls := tlsFiles(cfg.Certs, transport.Identity{Client: floodName})
	client, err := connectPalisade(ctx, strings.Join(cfg.Addresses, ","), tls, TTL)
	if err != nil {
		return nil, err
	}
	return palisadeFloodClient{client}, nil
}

// palisadeFloodClient implements floodHolder and Client.
type palisadeFloodClient struct{ node *coordinator.Coordinator }

func (c palisadeFloodClient) Acquire(ctx context.Context, key string) (Lease, error) {
	lease, err := c.node.Acquire(ctx, key)
	if err != nil {
		return nil, err
	}
	return lease, nil
}

// SetClient is a Client that can lock several keys at once.
type SetClient interface {
	AcquireAll(ctx context.Context, keys []string) (Lease, error)
}

func (c palisadeFloodClient) AcquireAll(ctx context.Context, keys []string) (Lease, error) {
	set, err := c.node.AcquireAll(ctx, keys)
	if err != nil {
		return nil, err
	}
	return set, nil
}

func (c palisadeFloodClient) Pair(ctx context.Context, key string) error {
	lease, err := c.node.Acquire(ctx, key)
	if err != nil {
		return err
	}
	return lease.Release(ctx)
}

func (c palisadeFloodClient) Read(ctx context.Context, key string) error {
	_, err := c.node.Inspect(ctx, key)
	return err
}

func (c palisadeFloodClient) Watch(ctx context.Context, key string, changed func()) error {
	for _, err := range c.node.Watch(ctx, key) {
		if err != nil {
			return err
		}
		changed()
	}
	return nil
}

func (c palisadeFloodClient) Hold(ctx context.Context, l Load) error {
	return new(heldLeases).fill(ctx, c.node, l)
}

func (c palisadeFloodClient) List(ctx context.Context, prefix string) error {
	for _, err := range c.node.List(ctx, prefix) {
		if err != nil {
			return err
		}
	}
	return nil
}

func (c palisadeFloodClient) Close() error { return c.node.Close() }
