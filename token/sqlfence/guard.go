package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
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
	// IdleTimeout limits the time between statements of a guarded transaction. When it expires,
	// PostgreSQL ends the session and rolls back, so that a paused holder cannot block the next one
	// indefinitely. That also ends a healthy job, so raise it if yours waits that long inside a
	// transaction. The same limit applies to a result that is left unread.
	//
	// If the session has a shorter idle_in_transaction_session_timeout, that applies instead. The
	// setting palisade.idle_timeout, in the connection string for example, overrides both.
	//
	// The resolution is one millisecond, and zero means DefaultIdleTimeout. It must be zero for
	// other dialects. For MySQL, see
	// https://github.com/palisade-go/palisade/blob/main/docs/guides/sql.md#paused-holders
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

// Guard runs fenced transactions in one database. Tx is the type of a transaction: *sql.Tx for
// [New], or pgx.Tx for pgxfence.New. A Guard is safe for concurrent use, and guards in different
// processes may share the database. Each resource must always be protected by the same lock key.
//
// If several schemas or databases have a copy of Palisade's tables, create a pool and a guard for
// each. A guard writes only to the copy that its first write found, and otherwise returns
// [ErrWrongTables]. It never changes a session's database, search path or role. [Guard.Read],
// [Guard.Highest] and [Guard.Receipt] use the copy that their connection finds.
type Guard[Tx any] struct {
	driver      Driver[Tx]
	dialect     Dialect
	queries     *queries
	isolation   sql.IsolationLevel
	database    database
	maxAttempts int
	backoff     func(ctx context.Context, attempt int) error // replaced in tests

	// tables is the schema or database of the guard's copy of the tables, or nil until a
	// transaction has found one; see tables.go.
	tables atomic.Pointer[string]
}

// New returns a guard for db, which must contain the tables created by [Migrate].
// It does not contact the database. Invalid arguments return [token.ErrInvalid].
func New(db *sql.DB, d Dialect, c Config) (*Guard[*sql.Tx], error) {
	var driver Driver[*sql.Tx]
	if db != nil {
		driver = sqlDriver{sqlConn{db}, db}
	}
	return NewWithDriver(driver, d, c)
}

// NewWithDriver is like [New] for a connection pool that does not use database/sql.
func NewWithDriver[Tx any](driver Driver[Tx], d Dialect, c Config) (*Guard[Tx], error) {
	errs := c.check(d)
	if driver == nil {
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
	db := d.database(c.IdleTimeout)
	return &Guard[Tx]{
		driver:      driver,
		dialect:     d,
		queries:     db.queries(),
		isolation:   c.Isolation,
		database:    db,
		maxAttempts: c.MaxAttempts,
		backoff:     guard.Backoff,
	}, nil
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// g can be printed while it is in use.
func (g *Guard[Tx]) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "sqlfence.Guard") }

// Do runs fn in a transaction and commits its writes together with the raised fence of each
// exclusive key of lease. Calls for one key take turns, even under the same lease: Do blocks while
// another transaction holds the fence, until ctx is done. See [Guard.DoConcurrent] for calls that
// do not. If you have only a token, pass a [token.Write].
//
// If lease has an idempotency key ([token.WithIdempotencyKey]), a receipt with an empty value is
// recorded for each lock key. If one of them has a receipt already, Do raises the fence if
// necessary and returns nil without calling fn, even for a stale token. To tell the two cases
// apart, or to record a result, use [Guard.DoWithReceipt]. A retry must hold the same exclusive
// keys as the first attempt, and must not have another fingerprint ([token.WithFingerprint]).
//
// The function fn must write only through tx, return every error from it, and
// neither commit nor roll back. On MySQL it must not run DDL, which commits. It
// runs again after a conflict, so it must have no other side effects. If it fails
// or panics, the transaction is rolled back. On PostgreSQL, it may select another schema with SET
// LOCAL, if the search path still finds the guard's tables first. If it selects a role, it must
// restore the previous one before it returns. On MySQL, it must not run USE. See [Several schemas]
// and [Roles for end users].
//
// Besides errors from fn, the database and ctx (including its cause), Do returns:
//   - a [*token.StaleError] if the token is below the fence;
//   - [token.ErrIdempotencyKeyReused] if a receipt is that of a write with other exclusive keys or
//     another fingerprint, even if the token is stale;
//   - [token.ErrInvalid] if lease has a shared key or is of a semaphore, or if another argument is
//     invalid;
//   - [token.ErrUnknownOutcome] if the result of the commit is unknown;
//   - [ErrContended], [ErrCorrupt], [ErrSchema], [ErrTxDone], [ErrUnsupportedServer] or
//     [ErrWrongTables].
//
// Any error other than ErrUnknownOutcome and ErrTxDone means that nothing was written. The fence is
// then unchanged too, with one exception. If the previous holder has used DoConcurrent, or keeps
// causing conflicts, Do may first commit the raise alone, as [Guard.Accept] does.
//
// Do runs up to two statements more than [Fence]. An idempotency key adds two for each lock key, or
// three on MySQL.
//
// [Several schemas]: https://github.com/palisade-go/palisade/blob/main/docs/reference/guards.md#several-schemas
// [Roles for end users]: https://github.com/palisade-go/palisade/blob/main/docs/reference/guards.md#roles-for-end-users
func (g *Guard[Tx]) Do(ctx context.Context, lease token.Lease, fn func(ctx context.Context, tx Tx) error) error {
	_, err := g.DoWithReceipt(ctx, lease, withEmptyValue(fn))
	return err
}

// withEmptyValue adapts a write function that has no result. A nil function stays nil, so that
// Guard.write rejects it.
func withEmptyValue[Tx any](fn func(context.Context, Tx) error) func(context.Context, Tx) ([]byte, error) {
	if fn == nil {
		return nil
	}
	return func(ctx context.Context, tx Tx) ([]byte, error) { return nil, fn(ctx, tx) }
}

// starvedAttempts is the number of conflicts on the fence after which Do commits the raise alone;
// see errOldSnapshot. They take about 0.6 s of backoff. A burst of writers ends sooner, and then
// the raise and the write still commit together.
const starvedAttempts = 12

// DoWithReceipt is like [Guard.Do], but returns a receipt, which holds the token of the first key
// and the value returned by fn. If lease has an idempotency key, the value is recorded too, and a
// later call with that key returns the original receipt, with Replayed set.
//
// If the value is over [MaxValueBytes], DoWithReceipt rolls back and returns [token.ErrInvalid].
func (g *Guard[Tx]) DoWithReceipt(
	ctx context.Context, lease token.Lease, fn func(ctx context.Context, tx Tx) ([]byte, error),
) (token.Receipt, error) {
	conflicts := 0
	return g.write(ctx, lease, fn, func(writes []token.Write) (token.Receipt, error) {
		// Ordinarily, the raise and the write commit together.
		receipt, raised, err := g.raiseAndApply(ctx, writes, fn)
		if raised || !errors.Is(err, errOldSnapshot) {
			return receipt, err
		}
		conflicts++
		starved := conflicts >= min(starvedAttempts, g.maxAttempts)
		if !starved && !errors.Is(err, errPredecessorRegistered) {
			return token.Receipt{}, err
		}

		// A retry would fail in the same way, so stop the previous holder first.
		err = g.ownTransaction(ctx, func(tx Conn) error { return raiseAlone(ctx, g.database, tx, writes) })
		if err != nil {
			return token.Receipt{}, err
		}
		conflicts = 0
		receipt, _, err = g.raiseAndApply(ctx, writes, fn)
		return receipt, err
	})
}

// Accept raises the fences of lease without writing application data. A new holder calls it before
// reading outside a fenced transaction, to fence off earlier holders. It blocks and fails like
// [Guard.Do], and returns [token.ErrInvalid] if lease has an idempotency key.
func (g *Guard[Tx]) Accept(ctx context.Context, lease token.Lease) error {
	writes, err := plainWritesOf(lease)
	if err != nil {
		return err
	}
	return g.retryOwnTransaction(ctx, func(tx Conn) error {
		return raiseAlone(ctx, g.database, tx, writes)
	})
}

// ResetFence lowers the fence of r.Resource from r.From to r.To, and keeps its receipts. See
// [token.Reset] for when and how to do that safely.
//
// It returns [token.ErrFenceChanged] if the fence is another one. Otherwise it blocks and fails
// like [Guard.Do], and can be retried after any error.
func (g *Guard[Tx]) ResetFence(ctx context.Context, r token.Reset) error {
	if err := r.Validate(); err != nil {
		return err
	}
	w := token.Write{Resource: r.Resource, Token: r.To}
	return g.retryOwnTransaction(ctx, func(tx Conn) error {
		// The raise locks the fence, and creates its row if that has been pruned.
		previous, err := raiseUnchecked(ctx, g.database, tx, w)
		if err != nil {
			return err
		}
		if err := r.CheckFence(previous.highest); err != nil {
			return err
		}
		if previous.registeredByOther(w) {
			if err := unregister(ctx, g.database, tx, r.Resource); err != nil {
				return err
			}
		}
		if _, err := tx.Exec(ctx, g.queries.resetFence, int64(r.To), r.Resource); err != nil {
			return fmt.Errorf("sqlfence: reset fence: %w", err)
		}
		return nil
	})
}

// Read checks each key of lease against its fence, and calls fn in the same read-only transaction.
// It is for holders of a shared lease and does not raise the fence, so a stale writer can still
// write between two calls.
//
// The check and fn see one snapshot. Read does not lock the fence, and ignores
// [Config.Isolation] and [Config.IdleTimeout]. It blocks writers only on SQLite
// without a write-ahead log. The function fn must not write, commit or roll back,
// and runs again after a conflict.
//
// Read returns a [*token.StaleError] if a token is below the fence, the error from fn, or one of
// the errors of [Guard.Highest]. On SQLite, it returns [token.ErrInvalid] if fn has changed rows.
func (g *Guard[Tx]) Read(ctx context.Context, lease token.Lease, fn func(ctx context.Context, tx Tx) error) error {
	reads, err := token.ReadsOf(lease)
	if err != nil {
		return err
	}
	if fn == nil {
		return fmt.Errorf("%w: nil function for resource %.64q", token.ErrInvalid, reads[0].Resource)
	}
	options := sql.TxOptions{Isolation: g.dialect.nearestLevel(sql.LevelRepeatableRead), ReadOnly: true}
	return g.retry(ctx, func() error {
		native, err := g.driver.Begin(ctx, options)
		if err != nil {
			return fmt.Errorf("sqlfence: begin: %w", err)
		}
		tx := g.driver.Adapt(native)
		defer tx.Rollback(ctx)
		if err := g.checkFences(ctx, tx, reads); err != nil {
			return err
		}
		if g.dialect == SQLite {
			return refuseChanges(ctx, tx, func() error { return fn(ctx, native) })
		}
		return fn(ctx, native)
	})
}

// checkFences checks each token against its fence, without locking or raising that.
func (g *Guard[Tx]) checkFences(ctx context.Context, c Conn, reads []token.Write) error {
	for _, read := range reads {
		current, err := loadFence(ctx, g.database, c, read.Resource)
		if err != nil {
			return err
		}
		if err := current.check(read); err != nil {
			return err
		}
	}
	return nil
}

// Highest returns the highest committed token for resource, or zero if there is none. After
// [Guard.PruneFences], a resource without a fence may report the token of one that was pruned.
//
// Highest runs one query and does not lock the fence. Errors wrap [token.ErrInvalid], [ErrCorrupt],
// [ErrContended] or a database error.
func (g *Guard[Tx]) Highest(ctx context.Context, resource string) (token.Token, error) {
	if err := guard.ValidateResource(resource); err != nil {
		return 0, err
	}
	var current fence
	err := g.retry(ctx, func() (err error) {
		current, err = loadFence(ctx, g.database, g.driver, resource)
		return err
	})
	return current.highest, err
}

// raiseAndApply runs one transaction of Do. It reports whether that got past the raise.
func (g *Guard[Tx]) raiseAndApply(
	ctx context.Context, writes []token.Write, fn func(context.Context, Tx) ([]byte, error),
) (receipt token.Receipt, raised bool, err error) {
	err = g.transaction(ctx, g.isolation, func(native Tx, tx Conn, id string) error {
		if err := raiseBeforeReads(ctx, g.database, tx, writes); err != nil {
			return err
		}
		raised = true
		receipt, err = g.applyOnce(ctx, native, tx, id, writes, fn)
		return err
	})
	return receipt, raised, err
}

// write validates the arguments of a write, and retries attempt. If the token is stale, it looks
// for a receipt, because token.ErrStale would imply that no earlier attempt was applied. That holds
// even if the error comes from fn.
func (g *Guard[Tx]) write(
	ctx context.Context, lease token.Lease, fn func(context.Context, Tx) ([]byte, error),
	attempt func([]token.Write) (token.Receipt, error),
) (token.Receipt, error) {
	writes, err := token.WritesOf(lease)
	if err != nil {
		return token.Receipt{}, err
	}
	if fn == nil {
		return token.Receipt{}, fmt.Errorf("%w: nil function for resource %q", token.ErrInvalid, writes[0].Resource)
	}
	var receipt token.Receipt
	err = g.retry(ctx, func() (err error) {
		receipt, err = attempt(writes)
		return err
	})
	if err == nil {
		return receipt, nil
	}
	if errors.Is(err, token.ErrStale) {
		receipt, found, err := findReceipt(keyedWrites(writes), func(w keyedWrite) (token.Receipt, bool, error) {
			return g.ownReceipt(ctx, w)
		})
		if err != nil || found {
			return receipt, err
		}
	}
	return token.Receipt{}, err
}

// MaxValueBytes is the maximum length of the value returned by a write function.
const MaxValueBytes = 64 << 10

// applyOnce calls fn and records its receipt, unless there is one already.
func (g *Guard[Tx]) applyOnce(
	ctx context.Context, native Tx, tx Conn, id string, writes []token.Write, fn func(context.Context, Tx) ([]byte, error),
) (token.Receipt, error) {
	keyed := keyedWrites(writes)
	receipt, found, err := findReceipt(keyed, func(w keyedWrite) (token.Receipt, bool, error) {
		return g.lockReceipt(ctx, tx, w)
	})
	if err != nil || found {
		return receipt, err
	}
	value, err := fn(ctx, native)
	if err != nil {
		return token.Receipt{}, err
	}
	if len(value) > MaxValueBytes {
		return token.Receipt{}, fmt.Errorf("%w: value of %d bytes exceeds the limit of %d",
			token.ErrInvalid, len(value), MaxValueBytes)
	}
	// If fn ended the transaction, or ignored an error that ended it, the locks are gone, and a
	// newer holder may have written. We must not record a receipt and report success.
	tables, err := g.database.checkMark(ctx, tx, id)
	err = wrapTxDone(err)
	if errors.Is(err, ErrTxDone) && ctx.Err() == nil {
		return token.Receipt{}, fmt.Errorf("%w; the write function must not commit, roll back or ignore an error, "+
			"because its writes may then commit without a fence", err)
	}
	if err != nil {
		return token.Receipt{}, fmt.Errorf("sqlfence: after the write function: %w", err)
	}
	if err := g.checkTables(tables); err != nil {
		return token.Receipt{}, fmt.Errorf("after the write function: %w", err)
	}
	for _, w := range keyed {
		if err := g.saveReceipt(ctx, tx, w, value); err != nil {
			return token.Receipt{}, err
		}
	}
	return token.Receipt{Token: writes[0].Token, Value: nilIfEmpty(value)}, nil
}
