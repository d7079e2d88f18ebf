// Command service is a replicated service in which one elected process writes to a fenced
// PostgreSQL table. It serves probes, metrics and the dashboard, and stops gracefully on SIGTERM.
//
// It has no flags. DATABASE_URL names the database, and HTTP_ADDR the address to serve (default
// :8080). The PALISADE_ variables make it a member or a client; see member.OpenOrConnect.
//
// Only wiring.go uses Palisade.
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
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const readHeaderTimeout = 5 * time.Second

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	if err := run(ctx); err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("service failed", "err", err)
		os.Exit(1)
	}
	slog.Info("service stopped")
}

// run sets up what any service has: a database pool and an HTTP server.
func run(ctx context.Context) error {
	url := os.Getenv("DATABASE_URL")
	if url == "" {
		return errors.New("DATABASE_URL is not set; want a value such as postgres://user:password@host/database")
	}
	// The pool connects on demand. A member must run, and vote, while the database is down.
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		return fmt.Errorf("DATABASE_URL: %w", err)
	}
	defer pool.Close()
	host, err := os.Hostname()
	if err != nil {
		return err
	}

	listener, err := net.Listen("tcp", cmp.Or(os.Getenv("HTTP_ADDR"), ":8080"))
	if err != nil {
		return fmt.Errorf("HTTP_ADDR: %w", err)
	}
	mux := http.NewServeMux()
	server := &http.Server{Handler: mux, ReadHeaderTimeout: readHeaderTimeout}
	go func() { _ = server.Serve(listener) }() // if this fails, so does the liveness probe
	defer server.Close()                       // last, so that the probes answer during the shutdown

	return coordinate(ctx, mux, &ledger{
		writer: fmt.Sprintf("%s/%d", host, os.Getpid()),
		pool:   pool,
		schema: ledgerSchema + fenceSchema,
	})
}
