// Command service is a replicated HTTP service that transfers money between accounts. Every process
// answers requests, and an elected leader records the history of the balances.
//
// It has no flags, and reads these variables:
//
//	DATABASE_URL      the PostgreSQL database; in development mode, the default is a SQLite file
//	API_ADDR          the address for the application's requests (default :8000)
//	HTTP_ADDR         the address for probes, metrics and the dashboard (default :8080)
//	DASHBOARD_LOCAL   "true" shows the dashboard to localhost; only if no proxy runs beside the process
//	DASHBOARD_PUBLIC  "true" shows it to all who reach HTTP_ADDR, unless DASHBOARD_LOCAL is "true"
//
// Without the last two, the dashboard serves nobody.
//
// The PALISADE_ variables make it a member or a client; see member.OpenOrConnect.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/observe"
)

const (
	readTimeout  = 5 * time.Second  // to receive a request
	workTimeout  = 10 * time.Second // to wait for locks and for the database
	drainTimeout = 20 * time.Second // for requests to finish at a stop; exceeds the sum of the above
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	if err := run(ctx); err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("service failed", "err", err)
		os.Exit(1)
	}
	slog.Info("service stopped")
}

// run starts the service in three steps. When ctx is done, they stop in the reverse order.
func run(ctx context.Context) error {
	// OpenOrConnect reports an invalid value.
	development, _ := strconv.ParseBool(os.Getenv("PALISADE_DEVELOPMENT"))
	s, err := openStore(os.Getenv("DATABASE_URL"), development)
	if err != nil {
		return err
	}
	defer s.db.Close()

	var host string // all interfaces
	if development {
		host = "localhost"
	}
	probeListener, err := net.Listen("tcp", cmp.Or(os.Getenv("HTTP_ADDR"), host+":8080"))
	if err != nil {
		return fmt.Errorf("HTTP_ADDR: %w", err)
	}
	defer probeListener.Close()
	apiListener, err := net.Listen("tcp", cmp.Or(os.Getenv("API_ADDR"), host+":8000"))
	if err != nil {
		return fmt.Errorf("API_ADDR: %w", err)
	}
	defer apiListener.Close()

	// 1. The probes, which must answer while the coordinator opens and closes. They share a port
	// with the metrics and the dashboard, which the application's callers must not see.
	options := observe.Options{Ready: s.ready}
	switch {
	case os.Getenv("DASHBOARD_LOCAL") == "true":
		options.Dashboard.Authorize = dashboard.LocalOnly
	case os.Getenv("DASHBOARD_PUBLIC") == "true":
		options.Dashboard.Authorize = func(*http.Request) error { return nil }
	}
	var observers []coordinator.Observer
	probes := observe.Install(&observers, options)
	probeServer := &http.Server{Handler: probes, ReadHeaderTimeout: readTimeout}
	go func() { _ = probeServer.Serve(probeListener) }() // if this fails, so does the liveness probe
	defer probeServer.Close()

	// 2. The coordinator. Run closes it only after its function has returned.
	c, err := member.OpenOrConnect(ctx, observers...)
	if err != nil {
		return err
	}
	return c.Run(ctx, func(ctx context.Context, c *coordinator.Coordinator) error {
		// 3. Everything that takes locks.
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error {
			return serve(ctx, apiListener, newAPI(c, s, probes.RecordStale))
		})
		group.Go(func() error {
			// A process that cannot use the database must not be elected.
			if err := s.waitForTables(ctx); err != nil {
				return err
			}
			return campaign(ctx, c, s)
		})
		return group.Wait()
	})
}

// serve answers requests until ctx is done, and then waits for those in progress. Their contexts do
// not derive from ctx, so a signal does not cancel them.
func serve(ctx context.Context, listener net.Listener, handler http.Handler) error {
	server := &http.Server{Handler: handler, ReadTimeout: readTimeout, IdleTimeout: time.Minute}
	defer server.Close()
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	slog.Info("serving requests", "addr", listener.Addr())
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	draining, cancel := context.WithTimeout(context.WithoutCancel(ctx), drainTimeout)
	defer cancel()
	if err := server.Shutdown(draining); err != nil {
		slog.Warn("canceling unfinished requests", "err", err)
	}
	return nil
}
