// Command export runs a resumable batch job on a SQLite database that three
// processes share. It pauses the job's process, lets another node take over, and
// shows the database rejecting the first node's late write.
package main

import (
	"context"
	"database/sql"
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
	"time"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/examples/runner"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/transport"
)

func main() {
	id := flag.Uint64("node", 0, "node `number` (set by the demo)")
	dir := flag.String("dir", "", "data `directory` (set by the demo)")
	addrs := flag.String("addrs", "", "`addresses` of all nodes (set by the demo)")
	flag.Parse()
	slog.SetLogLoggerLevel(slog.LevelError) // keeps the demo's output short; by default, warnings are logged too
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var err error
	if *id == 0 {
		err = demo(ctx, os.Stdout)
	} else {
		err = runNode(ctx, *id, *dir, strings.Split(*addrs, ","))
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
	db, err := openDB(c.Dir)
	if err != nil {
		return errors.Join(err, c.Close())
	}
	c.Do(func() error { return migrate(ctx, db) })
	c.Do(func() error { return addOrders(ctx, db, 250) })
	c.Start(1, 2, 3)

	c.Heading("Node 1 exports 250 orders and is paused before its last commit")
	c.Send(1, "export-and-stall", "stalled")
	c.Pause(1)

	c.Heading("Another order arrives, and node 2 takes over when the lease expires")
	c.Do(func() error { return addOrders(ctx, db, 1) })
	c.Send(2, "export", "done")

	c.Heading("Node 1 resumes and tries to commit its outdated page")
	c.Resume(1)
	c.Send(1, "continue", "rejected")

	c.Do(func() error {
		var orders, pages, writes int
		row := db.QueryRowContext(ctx, "SELECT sum(orders), count(*), sum(writes) FROM pages")
		if err := row.Scan(&orders, &pages, &writes); err != nil {
			return err
		}
		fmt.Fprintf(out, "\nexported %d orders in %d pages with %d writes\n", orders, pages, writes)
		return nil
	})
	return errors.Join(db.Close(), c.Close())
}

func addOrders(ctx context.Context, db *sql.DB, n int) error {
	_, err := db.ExecContext(ctx, "INSERT INTO orders (cents) VALUES (1999)"+strings.Repeat(", (1999)", n-1))
	return err
}

// runNode opens a node and runs the job for each command on standard input.
func runNode(ctx context.Context, id uint64, dir string, addrs []string) error {
	ctx, commands := runner.Commands(ctx)
	db, err := openDB(dir)
	if err != nil {
		return err
	}
	defer db.Close()
	guard, err := sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{})
	if err != nil {
		return err
	}

	node, err := member.Open(ctx, member.Config{
		Dir:     filepath.Join(dir, fmt.Sprintf("node-%d", id)),
		Cluster: "export",
		Storage: member.Persistent,
		Seeds:   addrs,
		Listen:  addrs[id-1],
		TLS:     transport.Insecure, // see examples/clients for mutual TLS
		// These are shorter than the defaults to speed up the demo.
		ElectionTimeout: 500 * time.Millisecond,
		TTL:             6 * time.Second,
	})
	if err != nil {
		return err
	}
	defer node.Close()
	if err := node.WaitAvailable(ctx); err != nil {
		return err
	}
	fmt.Println("ready")

	nextCommand := func() string {
		select {
		case command := <-commands:
			return command
		case <-ctx.Done():
			return ""
		}
	}
	for command := nextCommand(); command != ""; command = nextCommand() {
		j := &job{db: db, guard: guard, beforeCommit: func(p page) {
			if command == "export-and-stall" && p.orders < pageSize {
				fmt.Printf("stalled before committing page %d\n", p.number)
				nextCommand()
			}
		}}
		switch err := node.Do(ctx, resource, j.run); {
		case errors.Is(err, token.ErrStale):
			fmt.Println("rejected: stale token")
		case err != nil:
			fmt.Println("error:", err)
		default:
			fmt.Println("done")
		}
	}
	return nil
}
