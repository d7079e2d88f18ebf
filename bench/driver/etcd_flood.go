package driver

import (
	"context"
	"errors"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/palisade-go/palisade/bench/loadgen"
)

// Dial implements Sharer. Like Palisade's clients, the client uses the leader.
func (c *etcdCluster) Dial(ctx context.Context, ttl time.Duration) (loadgen.Locker, error) {
	leader, err := c.Leader(ctx, "")
	if err != nil {
		return nil, err
	}
	client, err := newEtcdClient(c.url(leader), c.pem)
	if err != nil {
		return nil, err
	}
	l, err := openEtcdLocker(client, ttl)
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return etcdClientLocker{l}, nil
}

// etcdClientLocker is a locker that owns its client, and that notices the loss of its session.
type etcdClientLocker struct{ *etcdLocker }

func (l etcdClientLocker) Release(ctx context.Context) error {
	return errors.Join(l.etcdLocker.Release(ctx), l.Err())
}

func (l etcdClientLocker) Close() error {
	_ = l.etcdLocker.Close() // fails if the session has expired
	return l.session.Client().Close()
}

// StartFlood implements Sharer.
func (c *etcdCluster) StartFlood(ctx context.Context, kind Flood) (Flooder, error) {
	cfg := FloodConfig{System: Etcd{}.Name(), Kind: kind, Certs: c.pem}
	for i := range c.servers {
		cfg.Addresses = append(cfg.Addresses, c.url(i))
	}
	return startFlood(ctx, c.dir, cfg)
}

// dialEtcdFlood is a floodDialer. It spreads the clients over the members.
func dialEtcdFlood(_ context.Context, cfg FloodConfig, n int) (floodClient, error) {
	client, err := newEtcdClient(cfg.Addresses[n%len(cfg.Addresses)], cfg.Certs)
	if err != nil {
		return nil, err
	}
	return &etcdFloodClient{client: client}, nil
}

// NewClient implements ClientServer.
func (c *etcdCluster) NewClient(context.Context) (Client, error) {
	client, err := newEtcdClient(c.endpoints(), c.pem)
	if err != nil {
		return nil, err
	}
	return &etcdFloodClient{client: client}, nil
}

// etcdFloodClient implements floodClient and Client.
type etcdFloodClient struct {
	client *clientv3.Client

	mu      sync.Mutex
	session *concurrency.Session // nil until the first pair, as in a Palisade client
}

func (c *etcdFloodClient) openSession(ttl time.Duration) (*concurrency.Session, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.session != nil {
		return c.session, nil
	}
	var err error
	c.session, err = concurrency.NewSession(c.client, concurrency.WithTTL(int(ttl/time.Second)))
	return c.session, err
}

func (c *etcdFloodClient) Acquire(ctx context.Context, key string) (Lease, error) {
	return c.acquireWithTTL(ctx, key, TTL)
}

// acquireWithTTL is like Acquire. The first call sets the TTL of the session.
func (c *etcdFloodClient) acquireWithTTL(ctx context.Context, key string, ttl time.Duration) (Lease, error) {
	session, err := c.openSession(ttl)
	if err != nil {
		return nil, err
	}
	l := &etcdLocker{session: session}
	return l, l.Acquire(ctx, []string{key})
}

func (c *etcdFloodClient) Pair(ctx context.Context, key string) error {
	lease, err := c.Acquire(ctx, key)
	if err != nil {
		return err
	}
	return lease.Release(ctx)
}

func (c *etcdFloodClient) Read(ctx context.Context, key string) error {
	_, err := c.client.Get(ctx, "/"+key+"/", clientv3.WithFirstCreate()...)
	return err
}

func (c *etcdFloodClient) Watch(ctx context.Context, key string, changed func()) error {
	for response := range c.client.Watch(ctx, "/"+key+"/", clientv3.WithPrefix()) {
		if err := response.Err(); err != nil {
			return err
		}
		changed()
	}
	return errors.New("watch ended")
}

func (c *etcdFloodClient) Close() error {
	var err error
	if c.session != nil {
		err = c.session.Close()
	}
	return errors.Join(err, c.client.Close())
}
