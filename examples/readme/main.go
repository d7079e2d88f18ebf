// Readme is the program shown in the repository's README. Run three copies in one
// directory, with -id 1, -id 2 and -id 3.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/objectfence"
	"github.com/palisade-go/palisade/transport"
)

func main() {
	id := flag.Uint64("id", 1, "node ID: 1, 2 or 3")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	c, err := coordinator.Open(ctx, coordinator.Config{
		Dir:     fmt.Sprint("data/node", *id),
		Cluster: "demo",
		NodeID:  coordinator.NodeID(*id),
		Peers:   map[coordinator.NodeID]string{1: "127.0.0.1:7401", 2: "127.0.0.1:7402", 3: "127.0.0.1:7403"},
		Groups:  4,                  // shard keys over four Raft groups
		TLS:     transport.Insecure, // use certificates in production
	})
	check(err)
	defer c.Close()

	// The protected resource is a directory. Its guard rejects stale tokens.
	check(os.MkdirAll("data/accounts", 0o700))
	store, err := objectfence.OpenFileStore("data/accounts")
	check(err)
	guard, err := objectfence.New(objectfence.Config{Store: store})
	check(err)

	leases, err := c.AcquireAll(ctx, []string{"alice", "bob"})
	check(err)
	for _, key := range leases.Keys() {
		tok, _ := leases.Token(key) // issued by the key's group
		_, err := guard.Do(leases.Context(), token.Write{Resource: key, Token: tok},
			func(_ context.Context, old []byte) (objectfence.Update, error) {
				return objectfence.Update{Body: fmt.Appendln(old, "updated by node", *id)}, nil
			})
		check(err) // token.ErrStale if a newer holder has written
		fmt.Println("wrote", key, "with token", tok)
	}
	check(leases.Release(ctx))

	<-ctx.Done() // keep serving the cluster until Ctrl-C
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
