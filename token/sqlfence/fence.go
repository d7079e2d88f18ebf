package sqlfence

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// Fence checks t against the fence of resource and raises the fence inside tx. If
// it returns nil, no other fenced transaction can write the resource until tx
// ends, and once tx commits, lower tokens are rejected. A token equal to the fence
// is accepted. The tables come from [Migrate] and are shared with [Guard].
//
// On any error, Fence rolls back all of tx, including writes made before the call
// or outside a savepoint, so a later Commit fails. It returns:
//   - a [*token.StaleError] if t is below the fence;
//   - a conflict, which [Dialect.Retryable] recognizes;
//   - [token.ErrInvalid], [ErrCorrupt] or [ErrTxDone];
//   - an error from the database or ctx (including its cause).
//
// Call Fence before reading. At read committed, earlier reads may miss the previous
// holder's last write. At repeatable read, a fenced write that tx's snapshot does
// not include causes a conflict. Rolling back to a savepoint set before the call
// undoes it, so call Fence again. To fence several resources, call Fence for each,
// in a consistent order to avoid deadlocks.
//
// Fence blocks while another transaction holds the fence, until ctx is done. On
// PostgreSQL it sets idle_in_transaction_session_timeout to [DefaultIdleTimeout]
// for the rest of tx, unless a timeout is already set. It runs two to four
// statements on PostgreSQL, and up to six on MySQL and SQLite.
func Fence(ctx context.Context, tx *sql.Tx, d Dialect, resource string, t token.Token) error {
	if tx == nil {
		return fmt.Errorf("%w: tx is nil", token.ErrInvalid)
	}
	err := checkAndRaise(ctx, tx, d, token.Write{Resource: resource, Token: t})
	if err != nil {
		// Even if the rollback fails, database/sql refuses further use of tx.
		_ = tx.Rollback()
	}
	return guard.WithContextError(ctx, guard.WithMigrateHint(err))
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
