package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/examples/runner"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// ttl is shorter than the default to speed up the demo.
const ttl = 8 * time.Second

// runClient connects to the cluster and executes the commands "acquire KEY" and
// "write" until ctx is done or the input ends.
func runClient(ctx context.Context, dir string, seeds []string) error {
	ctx, commands := runner.Commands(ctx)
	// All clients have the same configuration: no ID, data directory or port.
	client, err := coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: runner.ClusterName,
		Seeds:   seeds,
		TLS:     certs.Files(dir, transport.Identity{Client: runner.ClientName}),
		TTL:     ttl,
	})
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.WaitAvailable(ctx); err != nil {
		return err
	}
	fmt.Println("ready")

	var leases []*coordinator.Lease
	for {
		select {
		case <-ctx.Done():
			return nil
		case command := <-commands:
			switch verb, key, _ := strings.Cut(command, " "); verb {
			case "acquire":
				lease, err := client.Acquire(ctx, key)
				if err != nil {
					return err
				}
				defer lease.ReleaseAsync() // Close waits for the release, but would not start it
				leases = append(leases, lease)
				fmt.Println("acquired with token", lease.Token())
			case "write":
				if err := writeShards(ctx, dir, leases); err != nil {
					return err
				}
				fmt.Println("wrote")
			}
		}
	}
}

// writeShards updates the file of each lease. It fails if a lease was lost.
func writeShards(ctx context.Context, dir string, leases []*coordinator.Lease) error {
	for _, lease := range leases {
		// Start only with enough time to finish. The token protects the file if the
		// write is delayed anyway.
		if err := lease.EnsureRemaining(ctx, ttl/2); err != nil {
			return err
		}
		doc := document{Token: lease.Token(), Text: "processed"}
		if err := writeDocument(filepath.Join(dir, lease.Key()), doc); err != nil {
			return err
		}
	}
	return nil
}
