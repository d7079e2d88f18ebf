// Command accounts is an HTTP service that keeps balances in memory, and writes them through to
// PostgreSQL. Every process accepts every request, and routes it to the owner of its account.
//
// It has no flags, and reads these variables:
//
//	DATABASE_URL  the PostgreSQL database
//	API_ADDR      the address to listen on, which the other processes must be able to reach
//	              (default localhost:8000)
//
// The PALISADE_ variables make it a member or a client; see member.OpenOrConnect.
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
	"net/url"
	"os"
	"os/signal"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the "pgx" driver

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/partition"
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
	// database. The sum of these limits must be well below routeTimeout; see runIfOwner.
	turnTimeout       = 2 * time.Second
	connectionTimeout = time.Second
	databaseTimeout   = 5 * time.Second

	// drainTimeout is the longest time that a request can take.
	drainTimeout = readTimeout + routeTimeout + connectionTimeout + databaseTimeout
	// departureTime is how long the other processes may still forward to one that has left.
	departureTime = time.Second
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
	address := cmp.Or(os.Getenv("API_ADDR"), "localhost:8000")
	listener, err := listen(address)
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
	s, err := openStore(ctx, db, partitionCount)
	if err != nil {
		return err
	}

	c, err := member.OpenOrConnect(ctx)
	if err != nil {
		return err
	}
	// Run closes the Coordinator last, because the requests that are draining need it to route.
	return c.Run(ctx, func(ctx context.Context, c *coordinator.Coordinator) error {
		return newService(c, s).serve(ctx, listener, address)
	})
}

// listen listens on the address that this process publishes. It refuses a wildcard, because another
// process that dialed it would reach its own machine.
func listen(address string) (net.Listener, error) {
	resolved, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, err
	}
	_, urlErr := url.Parse("http://" + address)
	if urlErr != nil || resolved.IP == nil || resolved.IP.IsUnspecified() || resolved.Port == 0 {
		return nil, fmt.Errorf("the other processes cannot reach %q; want this machine's host and a port, such as 10.0.0.1:8000", address)
	}
	return net.Listen("tcp", address)
}

// newServer returns the server for the calls of clients, and for those of the other processes.
func (s *service) newServer() *http.Server {
	return &http.Server{Handler: s.handler(), ReadTimeout: readTimeout, IdleTimeout: idleTimeout}
}

// serve owns partitions and answers requests until ctx is done. It then stops in an order that
// fails no request.
func (s *service) serve(ctx context.Context, listener net.Listener, address string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	server := s.newServer()
	defer server.Close()
	go func() { cancel(server.Serve(listener)) }()

	// A process with the wrong count must stop. While it is on the roster, Run fails in every
	// process that starts with the right count.
	work := func(ctx context.Context, p int, lease *coordinator.Lease) error {
		err := s.work(ctx, p, lease)
		if errors.Is(err, partition.ErrCountMismatch) {
			cancel(err)
		}
		return err
	}

	// 1. Give up the partitions. The server now forwards new requests, and refuses forwarded ones.
	err := s.set.Run(ctx, address, work)
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}

	// 2. Go on refusing. If a connection closed under a forwarded call, its sender could not tell
	// whether the call has run.
	time.Sleep(departureTime)

	// 3. Finish the requests in progress.
	draining, stopDraining := context.WithTimeout(context.WithoutCancel(ctx), drainTimeout)
	defer stopDraining()
	return errors.Join(err, server.Shutdown(draining))
}
