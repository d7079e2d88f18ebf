// Command clients runs three members and twenty clients as separate processes with
// mutual TLS. It kills a member and a client, and checks that only the killed
// client loses its lock.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/palisade-go/palisade/examples/runner"
	"github.com/palisade-go/palisade/token"
)

func main() {
	node := flag.Int("node", 0, "process `number` (set by the demo)")
	dir := flag.String("dir", "", "`directory` for data and certificates (set by the demo)")
	addrs := flag.String("addrs", "", "`addresses` of the members (set by the demo)")
	flag.Parse()
	slog.SetLogLoggerLevel(slog.LevelError) // keeps the demo's output short; by default, warnings are logged too
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var err error
	switch {
	case *node == 0:
		err = demo(ctx, os.Stdout)
	case *node <= runner.Members:
		err = runner.RunMember(ctx, *node, *dir, strings.Split(*addrs, ","))
	default:
		err = runClient(ctx, *dir, strings.Split(*addrs, ","))
	}
	if err != nil {
		log.Fatal(err)
	}
}

func demo(ctx context.Context, out io.Writer) error {
	c, err := runner.New(ctx, out)
	if err != nil {
		return err
	}
	clients := runner.Clients(20)
	victim, survivors := clients[0], clients[1:]

	c.Heading("Three members and twenty clients start")
	c.StartMembers()
	c.Summarize("20 clients share one certificate, and each holds the lock on one shard", func() {
		c.Start(clients...)
		for i, client := range clients {
			c.Send(client, fmt.Sprintf("acquire shard-%d", i+1), "acquired")
		}
	})
	checkLeases := func(clients []int) {
		c.Summarize(fmt.Sprintf("%d clients still hold their leases, and their writes are accepted", len(clients)), func() {
			for _, client := range clients {
				c.Send(client, "write", "wrote")
			}
		})
	}

	c.Heading("A member crashes, and its clients switch to the other two")
	c.Kill(1)
	checkLeases(clients)

	c.Heading("A client crashes, and another takes over its shard when the lease expires")
	shard := filepath.Join(c.Dir, "shard-1")
	lastWrite, err := readDocument(shard)
	c.Do(func() error { return err })
	c.Kill(victim)
	c.Send(survivors[0], "acquire shard-1", "acquired")
	checkLeases(survivors)

	c.Heading("A delayed write from the crashed client arrives")
	c.Do(func() error {
		err := writeDocument(shard, lastWrite)
		if !errors.Is(err, token.ErrStale) {
			return errors.Join(errors.New("the write was not rejected as stale"), err)
		}
		fmt.Fprintln(out, "rejected:", err)
		return nil
	})
	return c.Close()
}
