// Command membership replaces all three members of a cluster, as a rolling update does. Each new
// process starts as a spare, and each old one hands over to it when it stops. A client holds a lock
// throughout.
package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/examples/runner"
	"github.com/palisade-go/palisade/transport"
)

// startTimeout ends a demo whose cluster does not start.
const startTimeout = 30 * time.Second

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	slog.SetLogLoggerLevel(slog.LevelError) // keeps the demo's output short
	dir, err := os.MkdirTemp("", "palisade-membership-")
	check(err)
	defer os.RemoveAll(dir)
	addrs, err := runner.FreeAddrs(6)
	check(err)

	// In production, each node is a process, and one DNS name leads to all of them.
	start := func(name, addr string, seeds []string) *coordinator.Coordinator {
		node, err := member.Open(ctx, member.Config{
			Dir:     filepath.Join(dir, name),
			Cluster: "example",
			Storage: member.Persistent,
			Seeds:   seeds,
			TLS:     transport.Insecure,
			Name:    name,
			Listen:  addr,
		})
		check(err)
		return node
	}
	var nodes []*coordinator.Coordinator
	for i, addr := range addrs[:3] {
		nodes = append(nodes, start(fmt.Sprint("old-", i+1), addr, addrs[:3]))
	}

	client, err := coordinator.Connect(ctx, coordinator.ClientConfig{Cluster: "example", Seeds: addrs, TLS: transport.Insecure})
	check(err)
	starting, stopWaiting := context.WithTimeout(ctx, startTimeout)
	defer stopWaiting()
	check(nodes[0].WaitAvailable(starting))
	lease, err := client.Acquire(ctx, "report")
	check(err)
	show := func(event string, number int) {
		cluster, err := admin.Describe(ctx, client)
		check(err)
		fmt.Printf("%s-%d: members %v, spares %v, lock held: %v\n", event, number, names(cluster.Members), names(cluster.Spares), lease.Held())
	}

	for i, old := range nodes {
		// A process must be among its own seeds.
		nodes[i] = start(fmt.Sprint("new-", i+1), addrs[3+i], addrs)
		for nodes[i].Ready() != nil { // the readiness probe
			check(ctx.Err())
			time.Sleep(100 * time.Millisecond)
		}
		show("started new", i+1)
		check(old.Shutdown(ctx)) // returns once the spare has taken its place
		show("stopped old", i+1)
	}
	check(lease.Release(ctx)) // fails if the lease was ever lost
	check(client.Close())

	var closing sync.WaitGroup // members that stop together do not wait for spares
	for _, node := range nodes {
		closing.Go(func() { check(node.Close()) })
	}
	closing.Wait()
}

func names(members []admin.Member) (names []string) {
	for _, m := range members {
		names = append(names, m.Name)
	}
	slices.Sort(names)
	return names
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
