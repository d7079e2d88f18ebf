package sqlfence

import (
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// DefaultMaxAttempts is how often a transaction is begun if Config does not say.
const DefaultMaxAttempts = 20

// DefaultIdleTimeout is how long a write function may leave its transaction idle on
// PostgreSQL if Config does not say. It is twice the default TTL of a lease: an
// owner that stands still for so long has lost a lease with that TTL.
const DefaultIdleTimeout = 30 * time.Second

// idleMaxLimit is the longest time that PostgreSQL takes.
const idleMaxLimit = math.MaxInt32 * time.Millisecond

// Config is what can be chosen about a guard. The zero value is the default.
type Config struct {
	// Isolation is the level of the guard's transactions, in which the write
	// functions run. For PostgreSQL it is sql.LevelReadCommitted,
	// LevelRepeatableRead or LevelSerializable, for SQLite LevelSerializable,
	// the only one it has. The guard keeps its promises at each of them. Higher
	// ones cost more attempts, and protect the function also from transactions
	// that are not guarded. The default is sql.LevelDefault, what the database
	// is set to.
	Isolation sql.IsolationLevel
	// MaxAttempts is how often a transaction is begun, while the database ends
	// it for the sake of others, before the call gives up with ErrContended.
	// More are wanted where many writers of one resource meet at a level above
	// read committed: all but one of them begin again each time. The default
	// is AttemptsDefault.
	MaxAttempts int
	// IdleTimeout is how long a write function may leave its transaction idle,
	// between two statements, before PostgreSQL ends the session. The call then
	// fails with nothing written, and the fence is free: without such a limit an
	// owner that is paused inside its write function keeps the next one waiting
	// for as long as the pause lasts. It holds for the guard's transactions, in
	// milliseconds, unless the server, the role or the connection has an
	// idle_in_transaction_session_timeout of its own, which then counts instead.
	// The default is IdleDefault. SQLite has no such limit.
	IdleTimeout time.Duration
}

// check returns everything that is wrong with a configuration for d.
func (c Config) check(d Dialect) error {
	var problems []error
	if d.database(0) == nil {
		problems = append(problems, fmt.Errorf("%w: dialect: %v is neither PostgreSQL nor SQLite", token.ErrInvalid, d))
	} else if !slices.Contains(d.levels(), c.Isolation) {
		problems = append(problems, fmt.Errorf("%w: Isolation: %v does not offer %v", token.ErrInvalid, d, c.Isolation))
	}
	if c.MaxAttempts < 0 {
		problems = append(problems, fmt.Errorf("%w: AttemptsMax: %d is negative", token.ErrInvalid, c.MaxAttempts))
	}
	switch {
	case c.IdleTimeout < 0, c.IdleTimeout > 0 && c.IdleTimeout < time.Millisecond, c.IdleTimeout > idleMaxLimit:
		problems = append(problems, fmt.Errorf("%w: IdleMax: %v is not between 1ms and %v", token.ErrInvalid, c.IdleTimeout, idleMaxLimit))
	case c.IdleTimeout > 0 && d == SQLite:
		problems = append(problems, fmt.Errorf("%w: IdleMax: %v can't end a transaction that is idle", token.ErrInvalid, d))
	}
	return errors.Join(problems...)
}
