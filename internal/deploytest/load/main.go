// Command load is the client that TestContainers_Kubernetes runs in a pod. It holds one lease, and keeps
// taking others until its standard input ends. It fails if a call fails, a lease is lost or a token does not rise.
//
// It prints "started" once it has the lease. At the end, it prints the number of grants, and the longest
// time between two grants of one key in seconds.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

const (
	keys     = 16
	interval = 100 * time.Millisecond // between a release and the next request for the key
	timeout  = 10 * time.Minute
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cfg, err := coordinator.ClientConfigFromEnv()
	check(err)
	c, err := coordinator.Connect(ctx, cfg)
	check(err)
	defer c.Close()
	held, err := c.Acquire(ctx, "held")
	check(err)
	fmt.Println("started")

	var stopping atomic.Bool
	var grants atomic.Int64
	var workers sync.WaitGroup
	pauses := make([]time.Duration, keys)
	for i := range keys {
		workers.Go(func() {
			var lastToken token.Token
			lastGrant := time.Now()
			for !stopping.Load() {
				check(c.Do(ctx, fmt.Sprint("key/", i), func(_ context.Context, lease *coordinator.Lease) error {
					if lease.Token() <= lastToken {
						return fmt.Errorf("token %v follows %v", lease.Token(), lastToken)
					}
					grants.Add(1)
					pauses[i] = max(pauses[i], time.Since(lastGrant))
					lastToken = lease.Token()
					lastGrant = time.Now()
					return nil
				}))
				time.Sleep(interval)
			}
		})
	}
	_, err = io.Copy(io.Discard, os.Stdin)
	check(err)
	stopping.Store(true)
	workers.Wait()
	check(context.Cause(held.Context()))
	check(held.Release(ctx))
	fmt.Println(grants.Load(), slices.Max(pauses).Seconds())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
