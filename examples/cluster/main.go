// Command cluster runs three nodes as separate processes with mutual TLS, and
// shows what happens when a lock holder is killed, paused or shut down.
//
// With -node, it runs one node that reads commands from standard input.
package main

import (
	"context"
	"flag"
	"io"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/examples/internal/runner"
)

func main() {
	id := flag.Uint64("node", 0, "run only the node with this `ID` (1-3) instead of the demo")
	dir := flag.String("dir", "palisade-cluster", "`directory` for data and certificates, used with -node")
	addrs := flag.String("addrs", "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403", "`addresses` of all nodes, used with -node")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var err error
	if *id == 0 {
		err = demo(ctx, os.Stdout)
	} else {
		err = runNode(ctx, coordinator.NodeID(*id), *dir, strings.Split(*addrs, ","))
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
	c.Start(1, 2, 3)

	c.Heading("The holder crashes, and its lease expires")
	c.Send(1, "acquire", "acquired")
	c.Send(1, "write first draft", "wrote")
	c.Kill(1)
	c.Send(2, "acquire", "acquired")
	c.Send(2, "write second draft", "wrote")
	c.Start(1)

	c.Heading("The holder is paused, and its late write is rejected")
	c.Pause(2)
	c.Send(3, "acquire", "acquired")
	c.Send(3, "write final version", "wrote")
	c.Resume(2)
	c.Send(2, "write outdated draft", "rejected")

	c.Heading("The holder shuts down and releases the lock")
	c.Terminate(3)
	c.Send(1, "acquire", "acquired")
	c.Send(1, "read", "read")
	c.Send(1, "release", "released")
	return c.Close()
}
