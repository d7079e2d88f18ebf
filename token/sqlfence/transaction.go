package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// transaction runs work once and commits if work requests it. Otherwise it rolls
// back, even on a panic.
func (g *Guard) transaction(ctx context.Context, work func(*sql.Tx) (commit bool, err error)) error {
	tx, err := g.db.BeginTx(ctx, &sql.TxOptions{Isolation: g.isolation})
	if err != nil {
		return fmt.Errorf("sqlfence: begin: %w", err)
	}
	// If the rollback fails, the connection is lost and the database rolls back
	// anyway.
	defer func() { _ = tx.Rollback() }()
	commit, err := work(tx)
	if err != nil || !commit {
		return err
	}
	if ctx.Err() != nil {
		return fmt.Errorf("sqlfence: before commit: %w", ctx.Err())
	}
	err = tx.Commit()
	switch {
	case err == nil:
		return nil
	case g.database.notCommitted(err):
		return fmt.Errorf("sqlfence: commit: %w", err)
	case errors.Is(err, sql.ErrTxDone) && ctx.Err() != nil:
		// The context ended after the check above, and database/sql rolled back.
		return fmt.Errorf("sqlfence: commit: %w", err)
	case errors.Is(err, sql.ErrTxDone):
		// A goroutine leaked by the write function ended the transaction, and may have
		// committed it.
		return fmt.Errorf("%w: %w: %w", token.ErrUnknownOutcome, ErrTxDone, err)
	}
	return fmt.Errorf("sqlfence: commit: %w: %w", token.ErrUnknownOutcome, err)
}

const (
	minBackoff = 2 * time.Millisecond
	maxBackoff = 250 * time.Millisecond
)

// backoffLimit returns the longest delay after attempt n, counting from 1.
func backoffLimit(n int) time.Duration {
	const maxDoublings = 7 // reaches maxBackoff without overflowing
	return min(maxBackoff, minBackoff<<min(n-1, maxDoublings))
}

// backoff sleeps with exponential backoff and full jitter, or until ctx is done. It returns the
// error of ctx, even if the delay has elapsed too. Another attempt would fail at once, and its
// error would replace the one that caused the retry.
func backoff(ctx context.Context, n int) error {
	timer := time.NewTimer(1 + rand.N(backoffLimit(n)))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// retry calls attempt until it succeeds, fails with an error that is not
// retryable, or has run maxAttempts times.
func (g *Guard) retry(ctx context.Context, attempt func() error) error {
	for n := 1; ; n++ {
		err := attempt()
		switch {
		case err == nil || !g.database.retryable(err):
			return guard.WithMigrateHint(err)
		case n >= g.maxAttempts:
			return fmt.Errorf("%w after %d attempts: %w", ErrContended, n, err)
		}
		if g.backoff(ctx, n) != nil {
			return err
		}
	}
}
