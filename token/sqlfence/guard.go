package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// DefaultMaxAttempts is the default for Config.MaxAttempts.
const DefaultMaxAttempts = 20

// DefaultIdleTimeout is the default for Config.IdleTimeout. It is twice the
// default lease TTL, so a holder paused for that long has lost its lease.
const DefaultIdleTimeout = 30 * time.Second

// maxIdleTimeout is the highest value that PostgreSQL accepts.
const maxIdleTimeout = math.MaxInt32 * time.Millisecond

// Config configures a [Guard]. The zero value is valid.
type Config struct {
	// Isolation is the isolation level of guarded transactions. PostgreSQL and MySQL
	// support read committed, repeatable read and serializable; SQLite supports only
	// serializable. Fencing is correct at each level. Higher levels cause more
	// retries, but also isolate the write function from unguarded transactions. The
	// default is the database's own setting.
	Isolation sql.IsolationLevel
	// MaxAttempts limits the attempts at a transaction, including the first.
	// Serialization failures, deadlocks and busy errors are retried up to this
	// limit, after which the call returns ErrContended. Raise it if many writers
	// share a resource at repeatable read or serializable. Zero means
	// DefaultMaxAttempts.
	MaxAttempts int
	// IdleTimeout limits the time between statements of a guarded transaction. When
	// it expires, PostgreSQL ends the session and rolls back, so that a paused
	// holder cannot block the next one indefinitely. An existing nonzero
	// idle_in_transaction_session_timeout takes precedence. The resolution is one
	// millisecond, and zero means DefaultIdleTimeout. It must be zero for other
	// dialects; see the package documentation for MySQL.
	IdleTimeout time.Duration
}

// check reports all fields that are invalid for d.
func (c Config) check(d Dialect) error {
	var errs []error
	if d.database(0) == nil {
		errs = append(errs, fmt.Errorf("%w: dialect: %v is not PostgreSQL, MySQL or SQLite", token.ErrInvalid, d))
	} else if !slices.Contains(d.levels(), c.Isolation) {
		errs = append(errs, fmt.Errorf("%w: Isolation: %v does not support %v", token.ErrInvalid, d, c.Isolation))
	}
	if c.MaxAttempts < 0 {
		errs = append(errs, fmt.Errorf("%w: MaxAttempts: %d is negative", token.ErrInvalid, c.MaxAttempts))
	}
	switch {
	case c.IdleTimeout < 0, c.IdleTimeout > 0 && c.IdleTimeout < time.Millisecond, c.IdleTimeout > maxIdleTimeout:
		errs = append(errs, fmt.Errorf("%w: IdleTimeout: %v is not between 1ms and %v", token.ErrInvalid, c.IdleTimeout, maxIdleTimeout))
	case c.IdleTimeout > 0 && d != PostgreSQL:
		errs = append(errs, fmt.Errorf("%w: IdleTimeout: %v does not support it", token.ErrInvalid, d))
	}
	return errors.Join(errs...)
}

// Guard protects resources in one database. It is safe for concurrent use, and
// guards in different processes may share the database. Each resource must always
// be protected by the same lock key.
type Guard struct {
	db          *sql.DB
	queries     queries
	isolation   sql.IsolationLevel
	database    database
	maxAttempts int
	backoff     func(ctx context.Context, attempt int) error // replaced in tests
}

// New returns a guard for db, which must contain the tables created by [Migrate].
// It does not contact the database. Invalid arguments return [token.ErrInvalid].
func New(db *sql.DB, d Dialect, c Config) (*Guard, error) {
	errs := c.check(d)
	if db == nil {
		errs = errors.Join(fmt.Errorf("%w: db is nil", token.ErrInvalid), errs)
	}
	if errs != nil {
		return nil, errs
	}
	if c.MaxAttempts == 0 {
		c.MaxAttempts = DefaultMaxAttempts
	}
	if c.IdleTimeout == 0 {
		c.IdleTimeout = DefaultIdleTimeout
	}
	return &Guard{
		db:          db,
		queries:     d.queries(),
		isolation:   c.Isolation,
		database:    d.database(c.IdleTimeout),
		maxAttempts: c.MaxAttempts,
		backoff:     backoff,
	}, nil
}

// Do runs fn in a transaction and commits its writes together with the raised
// fence and the receipt, which holds the value returned by fn. If
// w.IdempotencyKey is already recorded, Do raises the fence if necessary and
// returns the original receipt without calling fn, even for a stale token. Do
// blocks while another transaction holds the fence, until ctx is done.
//
// The function fn must write only through tx, return every error from it, and
// neither commit nor roll back. On MySQL it must not run DDL, which commits. It
// runs again after a conflict, so it must have no other side effects. If it fails
// or panics, the transaction is rolled back.
//
// Besides errors from fn, the database and ctx (including its cause), Do returns:
//   - a [*token.StaleError] if w.Token is below the fence;
//   - [token.ErrInvalid] for invalid arguments or a value over [MaxValueBytes];
//   - [token.ErrUnknownOutcome] if the result of the commit is unknown;
//   - [ErrContended], [ErrCorrupt] or [ErrTxDone].
//
// Any error other than ErrUnknownOutcome and ErrTxDone means that nothing was
// written.
//
// On PostgreSQL, Do adds two statements to the transaction, two more with an
// idempotency key, and up to two more for a new resource. On SQLite it adds up to
// seven, and on MySQL up to eight.
func (g *Guard) Do(
	ctx context.Context, w token.Write, fn func(ctx context.Context, tx *sql.Tx) ([]byte, error),
) (token.Receipt, error) {
	return g.do(ctx, w, token.Write.CheckFence, fn)
}

// DoStrict is like [Guard.Do] but also rejects a token equal to the fence, which
// allows one write per lease. A failed write does not use up its token.
func (g *Guard) DoStrict(
	ctx context.Context, w token.Write, fn func(ctx context.Context, tx *sql.Tx) ([]byte, error),
) (token.Receipt, error) {
	return g.do(ctx, w, token.Write.CheckFenceStrict, fn)
}

// Accept raises the fence of w.Resource to w.Token without writing application
// data. A new holder calls it before reading, to fence off earlier holders. It
// blocks and fails like [Guard.Do], and returns [token.ErrInvalid] if w has an
// idempotency key.
func (g *Guard) Accept(ctx context.Context, w token.Write) error {
	if err := w.Validate(); err != nil {
		return err
	}
	if w.IdempotencyKey != "" {
		return fmt.Errorf("%w: Accept takes no idempotency key", token.ErrInvalid)
	}
	return g.runTx(ctx, func(tx *sql.Tx) (commit bool, err error) {
		held, err := g.database.lockFence(ctx, tx, w)
		if err != nil {
			return false, err
		}
		if err := w.CheckFence(held.highest); err != nil {
			return false, err
		}
		return g.raiseIfHigher(ctx, tx, w, held)
	})
}

// ResetFence lowers the fence of r.Resource from r.From to r.To, and keeps its receipts. See
// [token.Reset] for when and how to do that safely.
//
// It returns [token.ErrFenceChanged] if the fence is another one. Otherwise it blocks and fails
// like [Guard.Do], and can be retried after any error.
func (g *Guard) ResetFence(ctx context.Context, r token.Reset) error {
	if err := r.Validate(); err != nil {
		return err
	}
	w := token.Write{Resource: r.Resource, Token: r.To}
	return g.runTx(ctx, func(tx *sql.Tx) (commit bool, err error) {
		held, err := g.database.lockFence(ctx, tx, w)
		if err != nil {
			return false, err
		}
		if err := r.CheckFence(held.highest); err != nil {
			return false, err
		}
		if _, err := tx.ExecContext(ctx, g.queries.resetFence, int64(r.To), r.Resource); err != nil {
			return false, fmt.Errorf("sqlfence: reset fence: %w", err)
		}
		return true, nil
	})
}

// Read checks t against the fence of resource and calls fn in the same read-only
// transaction. It is for holders of a shared lease and does not raise the fence,
// so a stale writer can still write between two calls.
//
// The check and fn see one snapshot. Read does not lock the fence, and ignores
// [Config.Isolation] and [Config.IdleTimeout]. It blocks writers only on SQLite
// without a write-ahead log. The function fn must not write, commit or roll back,
// and runs again after a conflict.
//
// Read returns a [*token.StaleError] if t is below the fence, the error from fn,
// or one of the errors of [Guard.Highest].
func (g *Guard) Read(
	ctx context.Context, resource string, t token.Token, fn func(ctx context.Context, tx *sql.Tx) error,
) error {
	w := token.Write{Resource: resource, Token: t}
	if err := w.Validate(); err != nil {
		return err
	}
	if fn == nil {
		return fmt.Errorf("%w: nil function for resource %.64q", token.ErrInvalid, resource)
	}
	return guard.WithContextError(ctx, g.retry(ctx, func() error {
		tx, err := g.db.BeginTx(ctx, &sql.TxOptions{Isolation: g.database.snapshotLevel(), ReadOnly: true})
		if err != nil {
			return fmt.Errorf("sqlfence: begin: %w", err)
		}
		defer func() { _ = tx.Rollback() }()
		highest, err := g.loadFence(ctx, tx, resource)
		if err != nil {
			return err
		}
		if err := w.CheckFence(highest); err != nil {
			return err
		}
		return fn(ctx, tx)
	}))
}

// Highest returns the highest committed token for resource, or zero if there is
// none. It runs one query and does not lock the fence. Errors wrap
// [token.ErrInvalid], [ErrCorrupt], [ErrContended] or a database error.
func (g *Guard) Highest(ctx context.Context, resource string) (token.Token, error) {
	if err := guard.ValidateResource(resource); err != nil {
		return 0, err
	}
	var highest token.Token
	err := g.retry(ctx, func() (err error) {
		highest, err = g.loadFence(ctx, g.db, resource)
		return err
	})
	return highest, guard.WithContextError(ctx, err)
}

// loadFence reads the fence without locking it. It returns zero if there is none.
func (g *Guard) loadFence(ctx context.Context, q querier, resource string) (token.Token, error) {
	var column any
	err := q.QueryRowContext(ctx, g.queries.highest, resource).Scan(&column)
	if errors.Is(err, sql.ErrNoRows) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("sqlfence: read fence: %w", err)
	}
	return guard.ReadToken("fence", resource, column)
}

// Receipt returns the stored receipt for key, with Replayed set, and reports
// whether there is one. Call it after [Guard.Accept] to skip expensive work that
// an earlier holder has completed. Its cost and errors are those of
// [Guard.Highest].
func (g *Guard) Receipt(
	ctx context.Context, resource string, key token.IdempotencyKey,
) (receipt token.Receipt, found bool, err error) {
	if err := guard.ValidateIdempotencyKey(resource, key); err != nil {
		return token.Receipt{}, false, err
	}
	w := token.Write{Resource: resource, IdempotencyKey: key}
	err = g.retry(ctx, func() error {
		var err error
		receipt, found, err = g.loadReceipt(ctx, g.db, w)
		return err
	})
	return receipt, found, guard.WithContextError(ctx, err)
}

func (g *Guard) do(
	ctx context.Context, w token.Write, check func(token.Write, token.Token) error,
	fn func(ctx context.Context, tx *sql.Tx) ([]byte, error),
) (token.Receipt, error) {
	if err := w.Validate(); err != nil {
		return token.Receipt{}, err
	}
	if fn == nil {
		return token.Receipt{}, fmt.Errorf("%w: nil function for resource %q", token.ErrInvalid, w.Resource)
	}
	var receipt token.Receipt
	err := g.runTx(ctx, func(tx *sql.Tx) (commit bool, err error) {
		held, err := g.database.lockFence(ctx, tx, w)
		if err != nil {
			return false, err
		}
		var found bool
		receipt, found, err = g.loadReceipt(ctx, tx, w)
		if err != nil {
			return false, err
		}
		if found {
			return g.raiseIfHigher(ctx, tx, w, held)
		}
		if err := check(w, held.highest); err != nil {
			return false, err
		}
		value, err := fn(ctx, tx)
		if err != nil {
			return false, err
		}
		if len(value) > MaxValueBytes {
			return false, fmt.Errorf("%w: value of %d bytes exceeds the limit of %d",
				token.ErrInvalid, len(value), MaxValueBytes)
		}
		// Raise the fence after fn, not before. If fn ended the transaction, or ignored an
		// error that ended it, the fence row is no longer locked, and a newer holder may
		// have written. raise detects this and returns ErrTxDone, so that Do does not record
		// a receipt and report success.
		if err := g.database.raise(ctx, tx, w, held); err != nil {
			return false, err
		}
		receipt = token.Receipt{Token: w.Token, Value: nilIfEmpty(value)}
		return true, g.saveReceipt(ctx, tx, w, value)
	})
	if err != nil {
		return token.Receipt{}, err
	}
	return receipt, nil
}

// raiseIfHigher raises the fence and requests a commit only if w.Token exceeds
// it.
func (g *Guard) raiseIfHigher(ctx context.Context, tx *sql.Tx, w token.Write, held fence) (commit bool, err error) {
	if w.Token <= held.highest {
		return false, nil
	}
	return true, g.database.raise(ctx, tx, w, held)
}

// runTx runs work in a transaction and retries on conflicts.
func (g *Guard) runTx(ctx context.Context, work func(*sql.Tx) (commit bool, err error)) error {
	return guard.WithContextError(ctx, g.retry(ctx, func() error { return g.transaction(ctx, work) }))
}

// MaxValueBytes is the maximum length of the value returned by a write function.
const MaxValueBytes = 64 << 10

// loadReceipt looks up w.IdempotencyKey. While the fence is locked, no other
// transaction can insert it.
func (g *Guard) loadReceipt(ctx context.Context, q querier, w token.Write) (receipt token.Receipt, found bool, err error) {
	if w.IdempotencyKey == "" {
		return token.Receipt{}, false, nil
	}
	var column any
	var value []byte
	err = q.QueryRowContext(ctx, g.queries.loadReceipt, w.Resource, string(w.IdempotencyKey)).Scan(&column, &value)
	if errors.Is(err, sql.ErrNoRows) {
		return token.Receipt{}, false, nil
	}
	if err != nil {
		return token.Receipt{}, false, fmt.Errorf("sqlfence: read receipt: %w", err)
	}
	t, err := guard.ReadToken(fmt.Sprintf("operation %q", w.IdempotencyKey), w.Resource, column)
	if err != nil {
		return token.Receipt{}, false, err
	}
	return token.Receipt{Token: t, Value: nilIfEmpty(value), Replayed: true}, true, nil
}

func (g *Guard) saveReceipt(ctx context.Context, tx *sql.Tx, w token.Write, value []byte) error {
	if w.IdempotencyKey == "" {
		return nil
	}
	if value == nil {
		value = []byte{} // nil would be NULL
	}
	_, err := tx.ExecContext(ctx, g.queries.saveReceipt, w.Resource, string(w.IdempotencyKey), int64(w.Token), value)
	if err != nil {
		return fmt.Errorf("sqlfence: save receipt: %w", wrapTxDone(err))
	}
	return nil
}

// nilIfEmpty keeps original and replayed receipts equal, however the driver
// represents an empty value.
func nilIfEmpty(value []byte) []byte {
	if len(value) == 0 {
		return nil
	}
	return value
}

// MaxPruneRows is the batch size of [Guard.Prune].
const MaxPruneRows = 1000

// Prune deletes receipts older than age, measured by the database's clock, and
// returns how many it deleted, even on error. Receipts accumulate until they are
// pruned. Fences are never deleted.
//
// A retry of a pruned operation is applied again unless its token is stale, so
// age must exceed the longest retry period plus any forward clock jump. An age
// below one millisecond returns [token.ErrInvalid].
//
// Prune deletes the oldest receipts first, in separate transactions of up to
// [MaxPruneRows] rows, until it is finished or ctx is done.
func (g *Guard) Prune(ctx context.Context, age time.Duration) (int64, error) {
	if age < time.Millisecond {
		return 0, fmt.Errorf("%w: age %v is less than a millisecond", token.ErrInvalid, age)
	}
	milliseconds := age.Milliseconds()
	if age%time.Millisecond != 0 {
		milliseconds++ // never prune early
	}
	var deleted int64
	for {
		var rows int64
		err := g.retry(ctx, func() error {
			result, err := g.db.ExecContext(ctx, g.queries.prune, milliseconds, MaxPruneRows)
			if err != nil {
				return fmt.Errorf("sqlfence: prune: %w", err)
			}
			rows, err = result.RowsAffected()
			if err != nil {
				return fmt.Errorf("sqlfence: prune: %w", err)
			}
			return nil
		})
		if err != nil {
			return deleted, guard.WithContextError(ctx, err)
		}
		deleted += rows
		if rows < MaxPruneRows {
			return deleted, nil
		}
	}
}
