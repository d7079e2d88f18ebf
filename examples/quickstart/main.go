// Command quickstart runs a three-node cluster in one process and demonstrates a
// wait queue, a multi-key transfer and a rejected stale write.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// timeout ends a demo whose cluster does not work. A normal run takes a few seconds.
const timeout = 30 * time.Second

func main() {
	addrs := flag.String("addrs", "127.0.0.1:7301,127.0.0.1:7302,127.0.0.1:7303", "addresses of the three nodes")
	flag.Parse()
	slog.SetLogLoggerLevel(slog.LevelError) // keeps the demo's output short; by default, warnings are logged too
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	err := run(ctx, log.New(os.Stdout, "", 0), strings.Split(*addrs, ","))
	cancel()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, out *log.Logger, addrs []string) error {
	if len(addrs) != 3 {
		return errors.New("-addrs needs three addresses")
	}
	dir, err := os.MkdirTemp("", "palisade-quickstart-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	// In production, each instance of your service opens one node. By default, the
	// keys are sharded over four Raft groups.
	nodes := cluster{}
	defer nodes.close()
	for i, addr := range addrs {
		node, err := member.Open(ctx, member.Config{
			Dir:             filepath.Join(dir, fmt.Sprint(i+1)),
			Cluster:         "quickstart",
			Storage:         member.Persistent,
			Seeds:           addrs,
			Listen:          addr,
			TLS:             transport.Insecure, // see examples/clients for mutual TLS
			ElectionTimeout: 300 * time.Millisecond,
		})
		if err != nil {
			return err
		}
		nodes[i+1] = node
	}
	for _, node := range nodes {
		if err := node.WaitAvailable(ctx); err != nil {
			return err
		}
	}
	out.Println("cluster ready: 3 nodes, 4 Raft groups")
	return errors.Join(queue(ctx, out, nodes), transfer(ctx, out, nodes[1]), staleWrite(ctx, out, nodes))
}

type cluster map[int]*coordinator.Coordinator

// close closes the nodes together. One by one, the second would wait for a spare to keep the
// quorum.
func (c cluster) close() {
	var wg sync.WaitGroup
	for _, node := range c {
		wg.Go(func() { _ = node.Close() })
	}
	wg.Wait()
}

// queue shows that waiters acquire a key in FIFO order, with increasing tokens.
func queue(ctx context.Context, out *log.Logger, nodes cluster) error {
	lease, err := nodes[1].Acquire(ctx, "report")
	if err != nil {
		return err
	}
	out.Printf("\nnode 1 acquired report with token %s", lease.Token())

	done := make(chan error, 2)
	for i, id := range []int{2, 3} {
		go func() {
			// Do acquires the key, calls the function and releases the key.
			done <- nodes[id].Do(ctx, "report", func(_ context.Context, l *coordinator.Lease) error {
				out.Printf("node %d acquired report with token %s", id, l.Token())
				return nil
			})
		}()
		// Wait until this request is queued before starting the next one.
		var info coordinator.KeyInfo
		for len(info.Waiters) <= i && len(done) == 0 {
			if info, err = nodes[1].Inspect(ctx, "report"); err != nil {
				return err
			}
		}
		out.Printf("node %d queued at position %d", id, len(info.Waiters))
	}
	err = lease.Release(ctx)
	return errors.Join(err, <-done, <-done)
}

// transfer locks two accounts. AcquireAll acquires all keys or none, and
// concurrent calls cannot deadlock even if they list the keys in different orders.
// Locks do not roll back partial writes, so a real ledger also needs a transaction.
func transfer(ctx context.Context, out *log.Logger, node *coordinator.Coordinator) error {
	var guard token.Guard // tracks the highest token seen for each account
	balance := map[string]int{"alice": 100, "bob": 100}

	out.Println("\ntransferring 30 from alice to bob")
	leases, err := node.AcquireAll(ctx, []string{"alice", "bob"})
	if err != nil {
		return err
	}
	defer leases.Release(ctx)
	err = guard.Do(leases, func() error { // checks the tokens of both keys
		balance["alice"] -= 30
		balance["bob"] += 30
		return nil
	})
	if err != nil {
		return err
	}
	for _, key := range leases.Keys() {
		tok, _ := leases.Token(key) // each group issues its own tokens
		info, err := node.Inspect(ctx, key)
		if err != nil {
			return err
		}
		out.Printf("%s: balance %d (group %d, token %s)", key, balance[key], info.Group, tok)
	}
	return nil
}

// staleWrite shows why the resource must check tokens: a stalled holder can
// resume after its lease has expired and another node has acquired the key.
func staleWrite(ctx context.Context, out *log.Logger, nodes cluster) error {
	var guard token.Guard
	var document string
	write := func(lease *coordinator.Lease, text string) error {
		return guard.Do(lease, func() error { document = text; return nil })
	}

	// WithMaxHold makes the lease expire, as a long process pause would.
	stalled, err := nodes[1].Acquire(ctx, "document", coordinator.WithMaxHold(2*time.Second))
	if err != nil {
		return err
	}
	out.Printf("\nnode 1 acquired document with token %s, then stalled", stalled.Token())

	err = nodes[2].Do(ctx, "document", func(_ context.Context, l *coordinator.Lease) error {
		out.Printf("lease expired; node 2 acquired document with token %s", l.Token())
		return write(l, "written by node 2")
	})
	if err != nil {
		return err
	}
	if err := write(stalled, "written by node 1"); errors.Is(err, token.ErrStale) {
		out.Printf("node 1 resumed; write rejected: %v", err)
	}
	out.Printf("document: %s", document)
	return nil
}
