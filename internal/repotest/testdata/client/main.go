// Client is the smallest useful client program.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/transport"
)

func main() {
	ctx := context.Background()
	c, err := coordinator.Connect(ctx, coordinator.ClientConfig{Cluster: "test", Seeds: []string{"localhost:1"}, TLS: transport.Insecure})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	fmt.Println("started")
	for _, key := range os.Args[1:] {
		fmt.Println(c.Do(ctx, key, func(context.Context, *coordinator.Lease) error { return nil }))
	}
}
