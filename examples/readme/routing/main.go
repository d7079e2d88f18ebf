// Command routing is the program of docs/guides/routing.md. It limits the rate of each tenant's
// requests, across all processes that run it.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/partition"
)

const requestsPerMinute = 3

// A Window counts the requests of one partition's tenants in the current minute.
type Window struct {
	mu       sync.Mutex // calls for different tenants overlap
	began    time.Time
	requests map[string]int
}

func load(context.Context, int, *coordinator.Lease) (*Window, error) { return new(Window), nil }

func countRequest(_ context.Context, w *Window, tenant string, _ struct{}) (isAllowed bool, _ error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.began) >= time.Minute {
		w.began = time.Now()
		w.requests = map[string]int{}
	}
	w.requests[tenant]++
	return w.requests[tenant] <= requestsPerMinute, nil
}

func serve(ctx context.Context, c *coordinator.Coordinator) error {
	limits := partition.NewService[*Window](partition.New(c, "limits", 64), partition.ServiceConfig{})
	allow := limits.Handle("allow", countRequest)

	go func() { // stands for your HTTP handlers
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		for range requestsPerMinute + 1 {
			isAllowed, err := allow(ctx, "acme", struct{}{}) // from any goroutine of any process
			log.Printf("allowed %v, error %v", isAllowed, err)
		}
	}()
	return limits.Run(ctx, load) // blocks, and serves this process's share
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cfg, err := member.ConfigFromEnv()
	if err == nil {
		err = member.Run(ctx, cfg, serve)
	}
	if err != nil {
		log.Fatal(err)
	}
}
