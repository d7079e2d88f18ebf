// Command accounts is an HTTP service that keeps balances in memory, and writes them through to
// PostgreSQL. Every process accepts every request, and routes it to the owner of its account.
//
// It has no flags, and reads these variables:
//
//	DATABASE_URL  the PostgreSQL database
//	LEDGER        "column" for a fence column, or "guard" for a SQL guard (default column)
//	API_ADDR      the address to listen on (default localhost:8000)
//
// The PALISADE_ variables configure its member; see member.ConfigFromEnv.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the "pgx" driver

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
)

const (
	setName        = "accounts"
	partitionCount = 64
	maxConnections = 20

	// readTimeout limits the time to receive a request.
	readTimeout = 5 * time.Second
	// idleTimeout limits the time between two requests on one connection.
	idleTimeout = 2 * time.Minute
	// routeTimeout limits the wait for an owner, and for its answer. It exceeds the TTL, to outlast
	// an owner's crash.
	routeTimeout = 20 * time.Second

	// At its owner, a call waits for its account's turn, then for a connection, and then for the
	// database. The sum of these limits must be well below routeTimeout, or a call could start too
	// late to be answered.
	turnTimeout       = 2 * time.Second
	connectionTimeout = time.Second
	databaseTimeout   = 5 * time.Second

	// drainTimeout is the longest time that a request can take.
	drainTimeout = readTimeout + routeTimeout
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	if err := run(ctx); err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("service failed", "err", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	listener, err := net.Listen("tcp", cmp.Or(os.Getenv("API_ADDR"), "localhost:8000"))
	if err != nil {
		return fmt.Errorf("API_ADDR: %w", err)
	}
	defer listener.Close()

	databaseURL := os.Getenv("DATABASE_URL")
	if databaseURL == "" {
		return errors.New("DATABASE_URL is not set; want a value such as postgres://user:password@host/database")
	}
	db, err := sql.Open("pgx", databaseURL)
	if err != nil {
		return fmt.Errorf("DATABASE_URL: %w", err)
	}
	defer db.Close()
	load, err := openLedger(ctx, db, cmp.Or(os.Getenv("LEDGER"), columnLedger), partitionCount)
	if err != nil {
		return err
	}

	cfg, err := member.ConfigFromEnv()
	if err != nil {
		return err
	}
	// Run closes the Coordinator last, because the requests that are draining need it to route.
	return member.Run(ctx, cfg, func(ctx context.Context, c *coordinator.Coordinator) error {
		return newService(c, partitionCount, load).serve(ctx, listener)
	})
}

// serve owns partitions and answers requests until ctx is done. It then gives up the partitions,
// and finishes the requests in progress, whose calls go to the next owners.
func (s *service) serve(ctx context.Context, listener net.Listener) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	server := &http.Server{Handler: s.handler(), ReadTimeout: readTimeout, IdleTimeout: idleTimeout}
	defer server.Close()
	go func() { cancel(server.Serve(listener)) }()

	err := s.own(ctx)

	draining, stopDraining := context.WithTimeout(context.WithoutCancel(ctx), drainTimeout)
	defer stopDraining()
	return errors.Join(err, server.Shutdown(draining))
}
