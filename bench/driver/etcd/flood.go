package etcd

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/driver/flood"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// Dial implements driver.Sharer. Like Palisade's clients, the client uses the leader.
func (c *cluster) Dial(ctx context.Context, ttl time.Duration) (loadgen.Locker, error) {
	leader, err := c.Leader(ctx, "")
	if err != nil {
		return nil, err
	}
	client, err := newClient(c.url(leader), c.pem)
	if err != nil {
		return nil, err
	}
	l, err := openLocker(client, ttl)
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return clientLocker{l}, nil
}

// clientLocker is a locker that owns its client, and that notices the loss of its session.
type clientLocker struct{ *locker }

func (l clientLocker) Release(ctx context.Context) error {
	return errors.Join(l.locker.Release(ctx), l.Err())
}

func (l clientLocker) Close() error {
	_ = l.locker.Close() // fails if the session has expired
	return l.session.Client().Close()
}

// StartFlood implements driver.Sharer.
func (c *cluster) StartFlood(ctx context.Context, kind driver.Flood) (driver.Flooder, error) {
	cfg := flood.Config{System: Driver{}.Name(), Kind: kind, Certs: c.pem}
	for i := range c.servers {
		cfg.Addresses = append(cfg.Addresses, c.url(i))
	}
	return flood.Start(ctx, c.dir, cfg)
}

// DialFlood is a flood.Dialer. It spreads the clients over the members.
func DialFlood(_ context.Context, cfg flood.Config, n int) (flood.Client, error) {
	client, err := newClient(cfg.Addresses[n%len(cfg.Addresses)], cfg.Certs)
	if err != nil {
		return nil, err
	}
	return &floodClient{client: client}, nil
}

// NewClient implements driver.ClientServer.
func (c *cluster) NewClient(context.Context) (driver.Client, error) {
	client, err := newClient(strings.Join([]string{c.url(0), c.url(1), c.url(2)}, ","), c.pem)
	if err != nil {
		return nil, err
	}
	return &floodClient{client: client}, nil
}

// floodClient implements flood.Client and driver.Client.
type floodClient struct {
	client *clientv3.Client

	mu      sync.Mutex
	session *concurrency.Session // nil until the first pair, as in a Palisade client
}

func (c *floodClient) openSession() (*concurrency.Session, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.session != nil {
		return c.session, nil
	}
	var err error
	c.session, err = concurrency.NewSession(c.client, concurrency.WithTTL(int(driver.TTL/time.Second)))
	return c.session, err
}

func (c *floodClient) Acquire(ctx context.Context, key string) (driver.Lease, error) {
	session, err := c.openSession()
	if err != nil {
		return nil, err
	}
	l := &locker{session: session}
	return l, l.Acquire(ctx, []string{key})
}

func (c *floodClient) Pair(ctx context.Context, key string) error {
	lease, err := c.Acquire(ctx, key)
	if err != nil {
		return err
	}
	return lease.Release(ctx)
}

func (c *floodClient) Read(ctx context.Context, key string) error {
	_, err := c.client.Get(ctx, "/"+key+"/", clientv3.WithFirstCreate()...)
	return err
}

func (c *floodClient) Watch(ctx context.Context, key string, changed func()) error {
	for response := range c.client.Watch(ctx, "/"+key+"/", clientv3.WithPrefix()) {
		if err := response.Err(); err != nil {
			return err
		}
		changed()
	}
	return errors.New("watch ended")
}

func (c *floodClient) Close() error {
	var err error
	if c.session != nil {
		err = c.session.Close()
	}
	return errors.Join(err, c.client.Close())
}
