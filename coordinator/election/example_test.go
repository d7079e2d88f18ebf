package election_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/member"
)

// open starts a cluster of one member in a temporary directory.
func open() (c *coordinator.Coordinator, cleanup func()) {
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	c, err = member.Open(context.Background(), member.Config{Dir: dir, Size: 1, TTL: time.Minute})
	if err != nil {
		log.Fatal(err)
	}
	return c, func() {
		c.Close()
		os.RemoveAll(dir)
	}
}

// Every replica of a service calls Run, and one at a time does the work.
func ExampleElection_Run() {
	c, cleanup := open()
	defer cleanup()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	e := election.New(c, "scheduler")
	err := e.Run(ctx, "10.0.0.1:8080", func(ctx context.Context, lease *coordinator.Lease) error {
		fmt.Println("leading with a token:", lease.Token().Valid())
		stop() // simulates SIGTERM

		// Work until ctx is done, and fence every write with the lease.
		<-ctx.Done()
		return nil
	})
	fmt.Println(err)
	// Output:
	// leading with a token: true
	// context canceled
}

// Run campaigns again after an error, unless its context is canceled first.
func ExampleElection_Run_stopOnError() {
	c, cleanup := open()
	defer cleanup()
	e := election.New(c, "scheduler")
	errBadConfig := errors.New("bad configuration")
	schedule := func(context.Context, *coordinator.Lease) error { return errBadConfig }

	run := func(ctx context.Context, hostname string) error {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		return e.Run(ctx, hostname, func(ctx context.Context, lease *coordinator.Lease) error {
			err := schedule(ctx, lease)
			if errors.Is(err, errBadConfig) {
				stop()
			}
			return err
		})
	}
	fmt.Println(run(context.Background(), "host-1"))
	// Output: bad configuration
}

// This example uses Campaign and Resign, and observes their effects.
func Example() {
	c, cleanup := open()
	defer cleanup()
	ctx := context.Background()

	e := election.New(c, "scheduler")
	if _, err := e.Campaign(ctx, "10.0.0.1:8080"); err != nil {
		log.Print(err)
		return
	}
	for leader, err := range e.Observe(ctx) {
		if err != nil {
			log.Print(err)
			return
		}
		if leader.Term == 0 {
			fmt.Println("no leader")
			break
		}
		fmt.Println("leader:", leader.Value)
		if err := e.Resign(ctx); err != nil {
			log.Print(err)
		}
	}
	// Output:
	// leader: 10.0.0.1:8080
	// no leader
}
