package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/token"
)

const (
	recordInterval = time.Second
	maxWorkers     = 4 // below maxConnections, so that requests get connections too
)

// A leader records the history of the balances in the table ledger. It only reads the accounts. To
// change one, it would have to lock that account's key, as a transfer does.
type leader struct {
	name  string // identifies this process
	store *store
}

// campaign does the leader's work whenever this process is elected, until ctx is done.
func campaign(ctx context.Context, c *coordinator.Coordinator, s *store) error {
	host, err := os.Hostname()
	if err != nil {
		return err
	}
	l := &leader{name: fmt.Sprintf("%s/%d", host, os.Getpid()), store: s}
	return election.New(c, "service/leader").Run(ctx, l.name, l.lead)
}

// lead runs for one term. ctx is done when the lease is lost or the process is stopping.
func (l *leader) lead(ctx context.Context, lease *coordinator.Lease) error {
	for {
		err := l.recordAll(ctx, lease)
		if errors.Is(err, token.ErrStale) {
			return err // this token can never write again, so Run campaigns for a new one
		}
		// Returning any other error would end the term. During an outage of the database, the next
		// leader would fail too, so this one keeps its term and tries again.
		if err != nil && ctx.Err() == nil {
			slog.Error("cannot record the balances", "err", err)
		}
		select {
		case <-time.After(recordInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// recordAll records the balance of every account, with several workers.
func (l *leader) recordAll(ctx context.Context, lease *coordinator.Lease) error {
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	balances, err := l.store.balances(ctx)
	if err != nil {
		return err
	}
	var workers errgroup.Group
	workers.SetLimit(maxWorkers)
	for account := range balances {
		workers.Go(func() error { return l.record(ctx, lease, account) })
	}
	return workers.Wait()
}

// record adds one row to the history. Without the fence, a leader that was paused could add an old
// balance after its successor's newer ones. With Do in place of DoConcurrent, the workers would
// take turns, because they share one lease.
func (l *leader) record(ctx context.Context, lease *coordinator.Lease, account string) error {
	return l.store.guard.DoConcurrent(ctx, lease, func(ctx context.Context, tx *sql.Tx) error {
		// Read inside the transaction. Until the fence is raised, the previous leader can still
		// write.
		cents, err := readBalance(ctx, tx, account)
		if err != nil {
			return err
		}
		_, err = tx.ExecContext(ctx, `INSERT INTO ledger (account, cents, writer, token) VALUES ($1, $2, $3, $4)`,
			account, cents, l.name, lease.Token())
		return err
	})
}
