// Readme is the program shown in docs/start/getting-started.md, which says how to run it.
package main

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/observe"
	"github.com/palisade-go/palisade/token/sqlfence"
)

func main() {
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	cfg, err := member.ConfigFromEnv()
	if err != nil {
		log.Fatal(err) // lists every invalid variable
	}
	options := observe.Options{Ready: ready}
	// Remove the next line if a proxy runs on this machine or in this pod. Requests through such a
	// proxy can seem to come from localhost, so anyone could see the dashboard.
	options.Dashboard.Authorize = dashboard.LocalOnly
	handler := observe.Install(&cfg.Observers, options) // probes, metrics, dashboard
	go func() { log.Fatal(http.ListenAndServe(":8080", handler)) }()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	err = member.Run(ctx, cfg, func(ctx context.Context, c *coordinator.Coordinator) error {
		// Do not exit when the work fails. The other members need this one's vote.
		for ctx.Err() == nil {
			// RecordStale counts rejected writes for the metrics, and returns its argument.
			log.Print("work stopped: ", handler.RecordStale(work(ctx, c, db)))
			time.Sleep(time.Second)
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}

var hasTables atomic.Bool

// ready fails the readiness probe until the tables exist, so Kubernetes stops the rollout of a
// release that cannot use the database. A later outage of the database does not fail the probe.
func ready(context.Context) error {
	if !hasTables.Load() {
		return errors.New("waiting for the database; see the log")
	}
	return nil
}

// work adds an entry every second, until that fails or ctx is done.
func work(ctx context.Context, c *coordinator.Coordinator, db *sql.DB) error {
	if err := sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL); err != nil {
		return err
	}
	if _, err := db.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS entries (number bigint PRIMARY KEY)`); err != nil {
		return err
	}
	hasTables.Store(true)
	for {
		err := c.Do(ctx, "entries", func(ctx context.Context, lease *coordinator.Lease) error {
			tx, err := db.BeginTx(ctx, nil) // ctx is canceled if the lease is lost
			if err != nil {
				return err
			}
			defer tx.Rollback()
			if err := sqlfence.Fence(ctx, tx, sqlfence.PostgreSQL, lease); err != nil {
				return err
			}
			if _, err := tx.ExecContext(ctx, `INSERT INTO entries SELECT coalesce(max(number), 0) + 1 FROM entries`); err != nil {
				return err
			}
			return tx.Commit()
		})
		if err != nil {
			return err
		}
		log.Print("added an entry")
		time.Sleep(time.Second)
	}
}
