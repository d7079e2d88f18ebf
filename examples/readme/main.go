// Readme is the program shown in docs/getting-started.md. Create the certificates as
// shown there, and run three copies in one directory, with -port 7401, 7402 and 7403.
package main

import (
	"context"
	"database/sql"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"

	_ "modernc.org/sqlite" // stands in for your database

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/transport"
)

func transfer(ctx context.Context, c *coordinator.Coordinator, db *sql.DB, node string) {
	locks, err := c.AcquireAll(ctx, []string{"alice", "bob"}) // all or none, without deadlock
	check(err)
	defer locks.Release(ctx)

	tx, err := db.BeginTx(locks.Context(), nil) // canceled if the locks are lost
	check(err)
	for _, key := range locks.Keys() {
		token, _ := locks.Token(key)
		check(sqlfence.Fence(ctx, tx, sqlfence.SQLite, key, token)) // fails if a later holder has written
		fmt.Println(node, "writes", key, "with token", token)
	}
	_, err = tx.ExecContext(ctx, `INSERT INTO transfers VALUES ('alice', 'bob', ?)`, node)
	check(err)
	check(tx.Commit())
}

func main() {
	port := flag.String("port", "7401", "7401, 7402 or 7403")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	node := "node-" + *port
	c, err := member.Open(ctx, member.Config{
		Dir:     "data/" + node,
		Cluster: "demo",
		Storage: member.Persistent,
		Seeds:   []string{"127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"},
		Listen:  "127.0.0.1:" + *port,
		Groups:  4, // alice and bob are in different Raft groups, each with its own tokens
		TLS:     transport.TLS{CAFile: "certs/ca.pem", CertFile: "certs/member.pem", KeyFile: "certs/member.key"},
	})
	check(err)
	defer c.Close()

	db, err := sql.Open("sqlite", "data/app.db?_pragma=busy_timeout(10000)")
	check(err)
	check(sqlfence.Migrate(ctx, db, sqlfence.SQLite)) // creates the fence tables
	_, err = db.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS transfers (payer, payee, node)`)
	check(err)

	transfer(ctx, c, db, node)
	<-ctx.Done() // keep serving the cluster until Ctrl-C
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
