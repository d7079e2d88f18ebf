package drivertest

import (
	"context"
	"database/sql"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

func mysqlFixture(t *testing.T, configure func(*mysql.Config)) fixture {
	return newFixture(t, target{"MySQL", sqlfence.MySQL, sql.LevelDefault, openMySQL(configure)}, sqlfence.Config{})
}

func TestMySQL_NamesAndValuesAreBinary(t *testing.T) {
	f := mysqlFixture(t, nil)
	value := []byte(strings.Repeat("\x00\xff", sqlfence.MaxValueBytes/2))
	long := strings.Repeat("x", token.MaxResourceBytes-1)
	names := []string{"a", "A", "a ", "á", "🔒", "🔑", `a\'`, long + "1", long + "2"}
	for i, name := range names {
		key := token.IdempotencyKey(name[max(0, len(name)-token.MaxIdempotencyKeyBytes):])
		// Tokens decrease, so a collision would be stale or replayed.
		for _, w := range []token.Write{
			{Resource: name, Token: token.Token(100 - i), IdempotencyKey: key},
			{Resource: "shared", Token: 1, IdempotencyKey: key},
		} {
			for _, replayed := range []bool{false, true} {
				receipt, err := f.guard.DoWithReceipt(t.Context(), w, func(context.Context, *sql.Tx) ([]byte, error) { return value, nil })
				require.NoError(t, err, name)
				require.Equal(t, token.Receipt{Token: w.Token, Value: value, Replayed: replayed}, receipt, name)
			}
		}
	}
}

func TestMySQL_ReceiptsWorkInAnySession(t *testing.T) {
	for name, value := range map[string]string{
		"sql_safe_updates": "1",
		// Only MariaDB has this mode, and runs a comment that begins with M.
		"sql_mode": "concat('ANSI' /*M! , ',EMPTY_STRING_IS_NULL' */)",
	} {
		t.Run(name, func(t *testing.T) {
			f := mysqlFixture(t, setVariable(name, value))
			for _, replayed := range []bool{false, true} {
				receipt, err := f.guard.DoWithReceipt(t.Context(), keyedSet(5, "document"), nothing)
				require.NoError(t, err)
				require.Equal(t, token.Receipt{Token: 5, Replayed: replayed}, receipt)
			}
			for _, prefix := range []string{"document", ""} {
				f.exec(t, `REPLACE INTO palisade_operation (resource, operation, token, at) VALUES ('document', 'old', 5, `+f.twoHoursAgo()+`)`)
				require.Equal(t, 1, f.pruneReceipts(t, prefix), "prefix %q", prefix)
			}
		})
	}
}

// The snapshot has the first version of a fence that is then pruned and created again.
func TestMySQL_RecreatedFenceConflictsWithSnapshot(t *testing.T) {
	f := mysqlFixture(t, nil)
	f.accept(t, "document", 5)
	tx := beginSQL(t, f)
	require.NoError(t, tx.exec(`SELECT count(*) FROM parent`))
	require.Equal(t, 1, f.pruneAll(t))
	require.NoError(t, (<-f.goDo(t.Context(), 5, f.increment(5))).err)
	require.True(t, f.dialect.Retryable(tx.fence(t.Context(), "document", 6)))
}

const mysqlSetWriter = `UPDATE document SET writer = 1, last_fence = LAST_INSERT_ID(?) WHERE last_fence <= ?`

func TestUpdateMySQL_TableWithTrigger(t *testing.T) {
	for _, trigger := range []string{
		`BEFORE UPDATE ON document FOR EACH ROW SET NEW.writes = abs(NEW.writes)`,
		`AFTER UPDATE ON document FOR EACH ROW INSERT INTO audit VALUES ()`,
	} {
		f := mysqlFixture(t, nil)
		f.exec(t, `CREATE TABLE audit (id SERIAL)`)
		f.exec(t, `CREATE TRIGGER on_update `+trigger)
		check := func(db sqlfence.Execer) {
			update := func(n token.Token) error { return sqlfence.UpdateMySQL(t.Context(), db, mysqlSetWriter, n, n) }
			require.NoError(t, update(5), trigger)
			require.NoError(t, update(5), trigger)
			require.ErrorIs(t, update(4), sqlfence.ErrNotWritten, trigger)
		}
		f.db.SetMaxIdleConns(0) // every use of the pool gets a new session
		check(f.db)
		require.NoError(t, f.inTransaction(t.Context(), func(tx *sql.Tx) error {
			check(tx)
			return nil
		}))
	}
}

func TestUpdateMySQL_InvalidArguments(t *testing.T) {
	f := mysqlFixture(t, nil)
	// The server would evaluate the second call even for a stale token.
	query := strings.Replace(mysqlSetWriter, "<= ?", "<= last_insert_id(?)", 1)
	require.ErrorIs(t, sqlfence.UpdateMySQL(t.Context(), f.db, query, 5, 5), token.ErrInvalid)
	for _, db := range []sqlfence.Execer{nil, (*sql.Tx)(nil), struct{ sqlfence.Execer }{f.db}} {
		require.ErrorIs(t, sqlfence.UpdateMySQL(t.Context(), db, mysqlSetWriter, 5, 5), token.ErrInvalid)
	}
}

func TestMySQL_FenceCommittedByDDLRejectsStaleToken(t *testing.T) {
	f := mysqlFixture(t, nil)
	got := <-f.goDo(t.Context(), 5, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		return nil, statement(`CREATE TABLE other (id BIGINT)`)(ctx, tx)
	})
	require.ErrorIs(t, got.err, sqlfence.ErrTxDone)
	require.ErrorIs(t, (<-f.goDo(t.Context(), 4, f.increment(4))).err, token.ErrStale)
}

// The successor also has to retry lock wait timeouts.
func TestMySQL_IdleTimeoutEndsPausedHolder(t *testing.T) {
	f := mysqlFixture(t, func(c *mysql.Config) {
		c.Params = map[string]string{"idle_transaction_timeout": "2", "innodb_lock_wait_timeout": "1"}
		c.Logger = &mysql.NopLogger{}
	})
	paused := beginSQL(t, f)
	require.NoError(t, paused.fence(t.Context(), "document", 5))
	require.NoError(t, paused.exec(incrementWrites))
	require.NoError(t, f.guard.Accept(t.Context(), token.Write{Resource: "document", Token: 6}))
	require.Error(t, paused.commit())
	require.Equal(t, dbState{fence: 6}, f.dbState(t))
}
