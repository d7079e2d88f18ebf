// Command load is the client that TestContainers_Kubernetes runs in a pod. It holds one lease, and
// keeps taking others until its standard input ends. It fails if a call fails, a lease is lost or a
// token does not rise.
//
// It prints "started" once it has the lease. At the end, it prints the number of grants, and the
// longest time between two grants of one key in seconds.
//
// With -outage, calls may fail and the lease may be lost, but no other client may get its key too
// early. With -member, it runs a member whose job ignores SIGTERM, and prints for how long it has
// since taken locks.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/observe"
	"github.com/palisade-go/palisade/token"
)

const (
	keys           = 16
	interval       = 500 * time.Millisecond // between a release and the next request for the key
	attemptTimeout = 2 * time.Second        // see contend
	timeout        = 30 * time.Minute
)

var (
	outage   = flag.Bool("outage", false, "allow the cluster to be lost and replaced")
	isMember = flag.Bool("member", false, "run a member whose job never ends")
)

func main() {
	flag.Parse()
	if *isMember {
		runMember()
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cfg, err := coordinator.ClientConfigFromEnv()
	check(err)
	c, err := coordinator.Connect(ctx, cfg)
	check(err)
	defer c.Close()
	ttl := coordinator.DefaultTTL
	if *outage {
		ttl = member.DefaultMaxTTL
	}
	held, err := c.Acquire(ctx, "held", coordinator.WithTTL(ttl))
	check(err)
	fmt.Println("started")

	var stopping atomic.Bool
	var grants atomic.Int64
	var workers sync.WaitGroup
	if *outage {
		workers.Go(func() { contend(ctx, cfg, held, &stopping) })
	}
	pauses := make([]time.Duration, keys)
	for i := range keys {
		workers.Go(func() {
			var lastToken token.Token
			lastGrant := time.Now()
			for failed := false; failed || !stopping.Load(); {
				err := c.Do(ctx, fmt.Sprint("key/", i), func(_ context.Context, lease *coordinator.Lease) error {
					if lease.Token() <= lastToken {
						log.Fatalf("token %v follows %v", lease.Token(), lastToken)
					}
					grants.Add(1)
					pauses[i] = max(pauses[i], time.Since(lastGrant))
					lastToken = lease.Token()
					lastGrant = time.Now()
					return nil
				})
				failed = err != nil
				if !*outage || errors.Is(err, coordinator.ErrClosed) || ctx.Err() != nil {
					check(err)
				}
				time.Sleep(interval)
			}
		})
	}
	_, err = io.Copy(io.Discard, os.Stdin)
	check(err)
	stopping.Store(true)
	workers.Wait()
	if !*outage {
		check(context.Cause(held.Context()))
		check(held.Release(ctx))
	}
	fmt.Println(grants.Load(), slices.Max(pauses).Seconds())
}

// contend asks for the key of held until it gets it, or stopping is set while the lease is held.
// Each attempt uses a new client, which knows no earlier cluster. The grant must follow the last
// deadline that the holder has seen, because a holder that is cut off would work until then.
func contend(ctx context.Context, cfg coordinator.ClientConfig, held *coordinator.Lease, stopping *atomic.Bool) {
	var deadline time.Time
	for granted := false; !granted && (!stopping.Load() || !held.Held()); {
		now := time.Now()
		if remaining := held.Remaining(); remaining > 0 {
			deadline = now.Add(remaining)
		}
		rival, err := coordinator.Connect(ctx, cfg)
		check(err)
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		_ = rival.Do(attempt, "held", func(_ context.Context, lease *coordinator.Lease) error { // most attempts fail
			if held.Held() || time.Now().Before(deadline) || lease.Token() <= held.Token() {
				log.Fatalf("token %v was granted, but token %v is valid until %v", lease.Token(), held.Token(), deadline)
			}
			granted = true
			return nil
		})
		<-attempt.Done()
		cancel()
		check(rival.Close())
	}
}

// runMember implements -member.
func runMember() {
	cfg, err := member.ConfigFromEnv()
	check(err)
	handler := observe.Install(&cfg.Observers, observe.Options{})
	go func() { log.Fatal(http.ListenAndServe(":8080", handler)) }()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	check(member.Run(ctx, cfg, func(ctx context.Context, c *coordinator.Coordinator) error {
		<-ctx.Done()
		for signaled := time.Now(); ; time.Sleep(time.Second) {
			check(c.Do(context.WithoutCancel(ctx), "job", func(context.Context, *coordinator.Lease) error { return nil }))
			fmt.Printf("locked %.0f s after the signal\n", time.Since(signaled).Seconds())
		}
	}))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
