// Command membership grows a cluster from one member to five, replaces a member that
// has lost its disk, and shrinks the cluster to three. A client holds a lock throughout.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/transport"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	nodes, err := newNodes(5)
	if err != nil {
		return err
	}
	defer nodes.close()
	if err := nodes.start(ctx, 1); err != nil {
		return err
	}

	// With TLS, a client needs an admin certificate to change the membership.
	client, err := coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: clusterName,
		Seeds:   nodes.addrs,
		TLS:     transport.Insecure,
		Logger:  slog.New(slog.DiscardHandler), // keeps the demo's output short; by default, warnings are logged
	})
	if err != nil {
		return err
	}
	defer client.Close()
	lease, err := client.Acquire(ctx, "report")
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "node 1 runs alone; acquired the lock with token %v\n", lease.Token())

	op := operator{client, nodes}
	for _, step := range []struct {
		title  string
		change func(context.Context, coordinator.NodeID) error
		ids    []coordinator.NodeID
	}{
		{"Grow to three members", op.add, []coordinator.NodeID{2, 3}},
		{"Grow to five members", op.add, []coordinator.NodeID{4, 5}},
		{"Wipe and replace node 3", op.replace, []coordinator.NodeID{3}},
		{"Shrink to three members", op.remove, []coordinator.NodeID{1, 2}},
	} {
		fmt.Fprintf(out, "\n# %s\n", step.title)
		for _, id := range step.ids {
			if err := step.change(ctx, id); err != nil {
				return err
			}
		}
		info, err := admin.Describe(ctx, client)
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "voters: %v, lock held: %v\n", info.Groups[0].Voters, lease.Held())
	}
	return lease.Release(ctx) // fails if the lease was ever lost
}

// operator follows the runbooks in docs/operations.md.
type operator struct {
	client *coordinator.Coordinator
	nodes  *nodes
}

func (o operator) add(ctx context.Context, id coordinator.NodeID) error {
	if err := o.nodes.start(ctx, id); err != nil {
		return err
	}
	// AddMember only records the request. The cluster carries it out in the background.
	if err := admin.AddMember(ctx, o.client, id, o.nodes.address(id)); err != nil {
		return err
	}
	return admin.WaitReconciled(ctx, o.client)
}

func (o operator) replace(ctx context.Context, id coordinator.NodeID) error {
	if err := o.nodes.wipe(id); err != nil {
		return err
	}
	// With an empty directory, the node does not vote until it is replaced. The cluster would do
	// that by itself after five election timeouts. ReplaceMember skips the delay.
	if err := o.nodes.start(ctx, id); err != nil {
		return err
	}
	if err := admin.ReplaceMember(ctx, o.client, id); err != nil {
		return err
	}
	return admin.WaitReconciled(ctx, o.client)
}

func (o operator) remove(ctx context.Context, id coordinator.NodeID) error {
	if err := admin.RemoveMember(ctx, o.client, id); err != nil {
		return err
	}
	// Keep the node running until it no longer counts toward a quorum.
	if err := admin.WaitReconciled(ctx, o.client); err != nil {
		return err
	}
	return o.nodes.wipe(id)
}
