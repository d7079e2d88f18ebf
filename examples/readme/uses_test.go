package main

import (
	"context"
	"database/sql"
	"log"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file has the snippets of the README's section on uses. It only compiles them, because each
// package tests its own calls.

var _ = []any{readmeElect, readmePartitions, readmeRoute, readmeJob}

func readmeElect(ctx context.Context, c *coordinator.Coordinator, hostname string, schedule func(context.Context, *coordinator.Lease) error) error {
	return election.New(c, "scheduler").Run(ctx, hostname, func(ctx context.Context, lease *coordinator.Lease) error {
		return schedule(ctx, lease) // until ctx is canceled
	})
}

func readmePartitions(ctx context.Context, c *coordinator.Coordinator, hostname string, consume func(context.Context, int, *coordinator.Lease) error) error {
	return partition.New(c, "orders", 64).Run(ctx, hostname, func(ctx context.Context, p int, lease *coordinator.Lease) error {
		return consume(ctx, p, lease) // until ctx is canceled
	})
}

type Window struct {
	Spend func(tenant string, cost int) bool
}

func readmeRoute(ctx context.Context, c *coordinator.Coordinator, load func(context.Context, int, *coordinator.Lease) (*Window, error)) (bool, error) {
	limits := partition.NewService[*Window](partition.New(c, "limits", 64), partition.ServiceConfig{})
	allow := limits.Handle("allow", func(ctx context.Context, w *Window, tenant string, cost int) (bool, error) {
		return w.Spend(tenant, cost), nil
	})
	go func() { log.Print(limits.Run(ctx, load)) }() // load returns the Window of one partition

	isAllowed, err := allow(ctx, "acme", 1) // from any goroutine of any process
	return isAllowed, err
}

func readmeJob(ctx context.Context, c *coordinator.Coordinator, db *sql.DB, guard *sqlfence.Guard[*sql.Tx]) error {
	check(periodic.Migrate(ctx, db, sqlfence.PostgreSQL))
	runner, err := periodic.New(c, guard, periodic.Config{})
	check(err)
	job := periodic.Job{Name: "billing", Schedule: periodic.Monthly(time.UTC, 0, 0), StartWhenCreated: true}
	return runner.Run(ctx, job, func(ctx context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
		return func(ctx context.Context, tx *sql.Tx) error { // commits once
			_, err := tx.ExecContext(ctx, `WITH billed AS (
				UPDATE usage SET month = $1 WHERE month IS NULL AND at < $2 RETURNING cents)
				INSERT INTO invoice (month, cents) SELECT $1, coalesce(sum(cents), 0) FROM billed`, p.From, p.To)
			return err
		}, nil
	})
}
