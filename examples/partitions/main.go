// Command partitions runs workers as separate processes, which share twelve partitions and fence
// their writes. One worker joins, one stops and one is killed. The command prints the owners after
// each step, and checks that no item was lost or applied twice.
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
	"strings"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/runner"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// ttl is shorter than the default to speed up the demo.
const ttl = 5 * time.Second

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
		err = runWorker(ctx, runner.Label(*node), *dir, strings.Split(*addrs, ","))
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
	c.Heading("Three members and three workers start")
	c.StartMembers()
	var observer *coordinator.Coordinator
	c.Do(func() error {
		observer, err = connect(ctx, c.Dir, c.Addrs())
		return err
	})
	if observer == nil {
		return c.Close()
	}
	r := &reporter{out: out, dir: c.Dir, set: partition.New(observer, setName, partitionCount)}
	report := func(nodes ...int) {
		var names []string
		for _, node := range nodes {
			names = append(names, runner.Label(node))
		}
		c.Do(func() error { return r.report(ctx, names...) })
	}

	workers := runner.Clients(4)
	c.Start(workers[:3]...)
	report(workers[:3]...)

	c.Heading("A fourth worker joins, and only its share moves")
	c.Start(workers[3])
	report(workers...)

	c.Heading("A worker stops, and only its partitions move")
	c.Stop(workers[0])
	report(workers[1:]...)

	c.Heading(fmt.Sprintf("A worker crashes, and its partitions move after its leases expire (TTL %v)", ttl))
	c.Kill(workers[1])
	report(workers[2:]...)

	c.Heading("The journals are checked")
	c.Do(r.checkItems)
	return errors.Join(observer.Close(), c.Close())
}

// connect returns a client that can take locks.
func connect(ctx context.Context, dir string, seeds []string) (*coordinator.Coordinator, error) {
	c, err := coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: runner.ClusterName,
		Seeds:   seeds,
		TLS:     certs.Files(dir, transport.Identity{Client: runner.ClientName}),
		TTL:     ttl,
	})
	if err != nil {
		return nil, err
	}
	if err := c.WaitAvailable(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}
