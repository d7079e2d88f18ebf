package driver

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

// List implements Lister.
func (c *palisadeCluster) List(ctx context.Context, i int, l Listing) (pages []time.Duration, err error) {
	err = c.nodes[i].Call(ctx, "List", l, &pages)
	return pages, err
}

// ListOnClient implements Lister.
func (c *palisadeCluster) ListOnClient(ctx context.Context, l Listing) (pages []time.Duration, err error) {
	client, err := connectPalisade(ctx, c.seeds(), c.clientTLS(), TTL)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, client.Close()) }()
	if err := client.WaitAvailable(ctx); err != nil {
		return nil, err
	}
	return timePages(ctx, client, l)
}

// seeds returns the members' addresses as a comma-separated list.
func (c *palisadeCluster) seeds() string {
	var seeds []string
	for i := range c.nodes {
		seeds = append(seeds, c.ports.Address(i))
	}
	return strings.Join(seeds, ",")
}

// List serves palisadeCluster.List.
func (n *palisadeNode) List(l Listing, pages *[]time.Duration) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	*pages, err = timePages(ctx, n.node, l)
	return err
}

// timePages runs one linearizable List, and returns the time that each page took.
func timePages(ctx context.Context, node *coordinator.Coordinator, l Listing) ([]time.Duration, error) {
	var pages []time.Duration
	keys := 0
	start := time.Now()
	for _, err := range node.List(ctx, "", coordinator.WithStartAfter(l.After)) {
		if err != nil {
			return nil, err
		}
		keys++
		if keys%l.PageSize != 0 {
			continue
		}
		pages = append(pages, time.Since(start))
		if len(pages) == l.Pages {
			return pages, nil
		}
		start = time.Now()
	}
	return nil, fmt.Errorf("listed %d keys, want %d", keys, l.Pages*l.PageSize)
}
