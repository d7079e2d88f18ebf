package sqlfence

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// Fence checks the token of lease against the fence of its key, and raises that fence inside tx. If
// it returns nil, no other transaction can pass the fence until tx
// ends, and once tx commits, lower tokens are rejected. A token equal to the fence
// is accepted. The tables come from [Migrate] and are shared with [Guard], whose resource is then the key.
//
// For a LeaseSet, Fence does so for each exclusive key. Keys must be UTF-8 without zero bytes.
//
// On any error, Fence rolls back all of tx, including writes made before the call
// or outside a savepoint, so a later Commit fails. It returns:
//   - a [*token.StaleError] if the token is below the fence;
//   - [token.ErrInvalid] if lease is shared or of a semaphore, or another argument is invalid;
//   - a conflict, which [Dialect.Retryable] recognizes;
//   - [ErrCorrupt] or [ErrTxDone];
//   - an error from the database or ctx (including its cause).
//
// Call Fence before reading. At read committed, earlier reads may miss the previous
// holder's last write. At repeatable read, a fenced write that tx's snapshot does
// not include causes a conflict. Rolling back to a savepoint set before the call
// undoes it, so call Fence again. With several leases, call Fence for each,
// in a consistent order to avoid deadlocks.
//
// Fence blocks while another transaction holds the fence, until ctx is done. On
// PostgreSQL it sets idle_in_transaction_session_timeout to [DefaultIdleTimeout]
// for the rest of tx, unless a timeout is already set. For each key, it runs two to four
// statements on PostgreSQL, and up to six on MySQL and SQLite.
func Fence(ctx context.Context, tx *sql.Tx, d Dialect, lease token.Lease) error {
	if tx == nil {
		return fmt.Errorf("%w: tx is nil", token.ErrInvalid)
	}
	err := guard.EachWrite(lease, func(w token.Write) error { return checkAndRaise(ctx, tx, d, w) })
	if err != nil {
		// Even if the rollback fails, database/sql refuses further use of tx.
		_ = tx.Rollback()
	}
	return guard.WithContextError(ctx, guard.WithMigrateHint(err))
}

// FenceToken is like [Fence] for a caller that has no lease, but only its token t, such as one from another
// process or of a detached lock. key must be the lock key that t belongs to, and the lock must be exclusive.
func FenceToken(ctx context.Context, tx *sql.Tx, d Dialect, key string, t token.Token) error {
	return Fence(ctx, tx, d, token.Write{Resource: key, Token: t})
}

func checkAndRaise(ctx context.Context, tx *sql.Tx, d Dialect, w token.Write) error {
	if err := (Config{}).check(d); err != nil {
		return err
	}
	if err := w.Validate(); err != nil {
		return err
	}
	if d == SQLite {
		if err := (sqlite{}).checkActive(ctx, tx); err != nil {
			return err
		}
	}
	database := d.database(DefaultIdleTimeout)
	held, err := database.lockFence(ctx, tx, w)
	if err != nil {
		return wrapTxDone(err)
	}
	if err := w.CheckFence(held.highest); err != nil {
		return err
	}
	return database.raise(ctx, tx, w, held)
}
