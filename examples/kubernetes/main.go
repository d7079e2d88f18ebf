// Command kubernetes is a worker of which one pod works at a time. It runs as a member
// in a StatefulSet or as a client in a Deployment, and demonstrates discovery, health
// probes and graceful shutdown.
package main

import (
	"context"
	"errors"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
)

// stepsPerLease limits how long one pod works before it releases the lock.
const stepsPerLease = 60

func main() {
	hostname, err := os.Hostname()
	if err != nil {
		log.Fatal(err)
	}
	cfg, err := parseConfig(os.Args[1:], hostname)
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, cfg); err != nil {
		log.Fatal(err)
	}
}

// start starts a member or a client. The rest of the program is the same for both.
func start(ctx context.Context, cfg config) (*coordinator.Coordinator, error) {
	if cfg.seeds == nil {
		return member.Open(ctx, cfg.node)
	}
	return coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: cfg.node.Cluster,
		Seeds:   cfg.seeds,
		TLS:     cfg.node.TLS,
		Logger:  cfg.node.Logger,
	})
}

// run works until ctx is done or the node fails, and then shuts down.
func run(ctx context.Context, cfg config) error {
	node, err := start(ctx, cfg)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", cfg.httpAddr)
	if err != nil {
		return errors.Join(err, node.Close())
	}
	mux := http.NewServeMux()
	mux.Handle("/livez", node.LiveHandler())
	mux.Handle("/readyz", node.ReadyHandler())
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	go func() { _ = server.Serve(listener) }() // if this fails, so does the liveness probe
	defer server.Close()                       // keep serving probes during shutdown

	ctx, cancel := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() {
		defer cancel()
		done <- work(ctx, node, cfg)
	}()
	<-ctx.Done()
	err = shutdown(node, cfg.drainTimeout)
	return errors.Join(err, <-done, node.Status().Err)
}

// shutdown fails the readiness probe and queued requests, and waits for held leases
// to be released. Leases still held after timeout are lost, and their keys expire by TTL. The
// pod's terminationGracePeriodSeconds must exceed timeout plus Config.MaxCloseDuration.
func shutdown(node *coordinator.Coordinator, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return node.Shutdown(ctx)
}

// work repeatedly acquires the lock and runs steps, until ctx is done or the node
// is closed.
func work(ctx context.Context, node *coordinator.Coordinator, cfg config) error {
	for ctx.Err() == nil {
		lease, err := node.Acquire(ctx, cfg.key)
		switch {
		case err == nil:
			runSteps(ctx, lease, cfg)
		case ctx.Err() != nil, errors.Is(err, coordinator.ErrClosed):
			return nil
		case errors.Is(err, coordinator.ErrInvalid):
			return err // a retry cannot succeed
		default:
			// Back off, because some errors, such as low disk space, return immediately.
			cfg.node.Logger.Warn("acquire failed, retrying", "err", err)
			_ = sleep(ctx, time.Second)
		}
	}
	return nil
}

// runSteps works under lease and then releases it. It checks ctx only between
// steps, so SIGTERM does not interrupt a step. Losing the lease does.
func runSteps(ctx context.Context, lease *coordinator.Lease, cfg config) {
	logger := cfg.node.Logger.With("key", lease.Key(), "token", lease.Token())
	for step := 1; step <= stepsPerLease && ctx.Err() == nil; step++ {
		logger.Info("step started", "step", step)
		// Replace the sleep with real work. Use lease.Context() for every call, and
		// send lease.Token() with every write.
		if err := sleep(lease.Context(), cfg.step); err != nil {
			logger.Warn("step aborted", "err", err)
			break
		}
	}
	// ctx may be canceled by now. Release waits at most one TTL.
	if err := lease.Release(context.Background()); err != nil {
		logger.Warn("release failed", "err", err)
		return
	}
	logger.Info("lock released")
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
