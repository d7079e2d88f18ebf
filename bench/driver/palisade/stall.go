package palisade

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const (
	// repeatTime is how long a quick driver.Operation repeats.
	repeatTime = 2 * time.Second
	// pollInterval separates the checks of a client's progress.
	pollInterval = 100 * time.Millisecond
	// stallTTL keeps a large state in place although its client is busy.
	stallTTL = time.Minute
)

// stallClients holds the clients of a driver.Staller and their waiting calls.
type stallClients struct {
	cluster *Cluster
	clients []*coordinator.Coordinator
	calls   sync.WaitGroup
}

func (s *stallClients) connect(ctx context.Context) (*coordinator.Coordinator, error) {
	client, err := coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: clusterName,
		Seeds:   strings.Split(s.cluster.seeds(), ","),
		TLS:     tlsFiles(s.cluster.certs, transport.Identity{Client: floodName}),
		TTL:     stallTTL,
		Limits:  coordinator.Limits{MaxKeys: statemachine.MaxClaims, MaxWaiters: statemachine.MaxKeyRequests, MaxRequests: 1 << 30},
		Logger:  slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, err
	}
	s.clients = append(s.clients, client)
	return client, client.WaitReady(ctx)
}

func (s *stallClients) close() (err error) {
	for _, client := range s.clients {
		err = errors.Join(err, client.Close())
	}
	s.calls.Wait()
	return err
}

// queue holds keys[0] on client, and makes n requests for keys. It returns once all are queued.
// The result of each request is sent on done.
func (s *stallClients) queue(ctx context.Context, client *coordinator.Coordinator, keys []string, n int, opts ...coordinator.AcquireOption) (holder *coordinator.Lease, done <-chan error, err error) {
	holder, err = client.Acquire(ctx, keys[0])
	if err != nil {
		return nil, nil, err
	}
	results := make(chan error, n)
	for range n {
		s.calls.Go(func() {
			_, err := client.AcquireAll(ctx, keys, opts...)
			results <- err
		})
	}
	for {
		info, err := client.Inspect(ctx, keys[0], coordinator.WithMaxWaiters(0))
		if info.QueueLength == n || err != nil && !errors.Is(err, coordinator.ErrUnavailable) {
			return holder, results, err
		}
		select {
		case err := <-results:
			return nil, nil, errors.Join(errors.New("queued request returned early"), err)
		case <-time.After(pollInterval):
		}
	}
}

// repeat calls fn for repeatTime, or until it fails.
func repeat(fn func() error) (err error) {
	for start := time.Now(); err == nil && time.Since(start) < repeatTime; {
		err = fn()
	}
	return err
}

// ManyLeases implements driver.Staller.
func (c *Cluster) ManyLeases(ctx context.Context, leases, readers int) (_ []driver.Operation, stop func() error, err error) {
	s := &stallClients{cluster: c}
	defer func() {
		if err != nil {
			_ = s.close()
		}
	}()
	client, err := s.connect(ctx)
	if err != nil {
		return nil, nil, err
	}
	var held load
	if err := held.fill(ctx, client, driver.Load{Prefix: "leases", Count: leases, TTL: stallTTL}); err != nil {
		return nil, nil, err
	}
	const key = "readers"
	writer, granted, err := s.queue(ctx, client, []string{key}, readers, coordinator.WithShared())
	if err != nil {
		return nil, nil, err
	}

	list := func(ctx context.Context) error {
		start := time.Now()
		for _, err := range client.List(ctx, "") {
			if err != nil || time.Since(start) > repeatTime {
				return err
			}
		}
		return nil
	}
	inspect := func(ctx context.Context) error {
		return repeat(func() error {
			_, err := client.Inspect(ctx, key)
			return err
		})
	}
	attach := func(ctx context.Context) error {
		if err := c.breakClientConnections(); err != nil {
			return err
		}
		// The client attaches to the first member that answers, and then moves to the leader. It receives
		// each grant only after the state of its session.
		attached := false
		for atLeader := false; !atLeader; {
			group := client.Status().Groups[0]
			atLeader = group.Via == group.Leader && attached
			lease, err := client.Acquire(ctx, "attached")
			if err != nil {
				return err
			}
			if err := lease.Release(ctx); err != nil {
				return err
			}
			attached = true
			time.Sleep(pollInterval)
		}
		return held.leases[0].Err()
	}
	release := func(ctx context.Context) error {
		err := writer.Release(ctx)
		for i := 0; i < readers && err == nil; i++ {
			err = <-granted
		}
		return err
	}
	return []driver.Operation{
		{Name: "list", Run: list},
		{Name: "inspect", Run: inspect},
		{Name: "attach", Run: attach},
		{Name: "release", Run: release},
	}, s.close, nil
}

// LongQueue implements driver.Staller.
func (c *Cluster) LongQueue(ctx context.Context, requests, inspectors int) (_ []driver.Operation, stop func() error, err error) {
	s := &stallClients{cluster: c}
	defer func() {
		if err != nil {
			_ = s.close()
		}
	}()
	for range 1 + inspectors {
		if _, err := s.connect(ctx); err != nil {
			return nil, nil, err
		}
	}
	var keys []string
	for i := range statemachine.MaxClaims {
		keys = append(keys, fmt.Sprint("q", i))
	}
	if _, _, err := s.queue(ctx, s.clients[0], keys, requests); err != nil {
		return nil, nil, err
	}
	inspect := func(ctx context.Context) error {
		// The flood outlasts the shortest TTL. The members may make any of its calls time out.
		ctx, cancel := context.WithTimeout(ctx, 3*repeatTime)
		defer cancel()
		var wg sync.WaitGroup
		for _, client := range s.clients[1:] {
			wg.Go(func() {
				for ctx.Err() == nil {
					_, _ = client.Inspect(ctx, keys[0])
				}
			})
		}
		wg.Wait()
		return nil
	}
	return []driver.Operation{{Name: "inspect", Run: inspect}}, s.close, nil
}

// HoldOnMembers implements driver.Staller.
func (c *Cluster) HoldOnMembers(ctx context.Context, prefix string, ttl time.Duration) (err error) {
	for i := range c.nodes {
		err = errors.Join(err, c.Fill(ctx, i, driver.Load{Prefix: fmt.Sprint(prefix, i), Count: 1, TTL: ttl}))
	}
	return err
}

// CheckHeld implements driver.Staller.
func (c *Cluster) CheckHeld(ctx context.Context) error {
	_, err := callAll[process.Empty](ctx, c, "CheckHeld")
	return err
}

// CheckHeld serves Cluster.CheckHeld.
func (n *Node) CheckHeld(process.Empty, *process.Empty) (err error) {
	for _, lease := range n.load.leases {
		err = errors.Join(err, lease.Err())
	}
	return err
}

// breakClientConnections shuts down this process's connections to the members. Its clients then
// connect and attach again. A proxy cannot do this, because clients dial the members' own addresses.
func (c *Cluster) breakClientConnections() error {
	files, err := os.ReadDir("/dev/fd")
	if err != nil {
		return err
	}
	broken := 0
	for _, file := range files {
		fd, _ := strconv.Atoi(file.Name())
		peer, _ := syscall.Getpeername(fd) // nil unless fd is a connection
		address, ok := peer.(*syscall.SockaddrInet4)
		if ok && strings.Contains(c.seeds()+",", fmt.Sprint(":", address.Port, ",")) && syscall.Shutdown(fd, syscall.SHUT_RDWR) == nil {
			broken++
		}
	}
	if broken == 0 {
		return errors.New("no client is connected")
	}
	return nil
}
