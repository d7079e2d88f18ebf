// Tofu is an HTTP state backend for OpenTofu. Its locks are detached, so any replica can serve any
// request, and a lock outlives the replica that took it. See README.md.
package main

import (
	"context"
	"flag"
	"log"
	"net/http"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8080", "HTTP address")
	file := flag.String("db", "states.db", "SQLite database that all replicas share")
	hold := flag.Duration("hold", time.Hour, "how long a lock lasts after it was taken or last used for a write")
	flag.Parse()

	store, err := openStates(context.Background(), *file)
	check(err)
	cfg, err := coordinator.ClientConfigFromEnv()
	check(err)
	client, err := coordinator.Connect(context.Background(), cfg)
	check(err)

	server := http.Server{Addr: *listen, Handler: &backend{client, store, *hold}, ReadTimeout: time.Minute}
	check(server.ListenAndServe())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
