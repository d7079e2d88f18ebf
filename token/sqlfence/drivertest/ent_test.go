package drivertest

import (
	"context"
	"database/sql"
	"testing"

	"entgo.io/ent/dialect"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// The test makes the calls of a generated client, so it needs no generated code.
func TestGuard_Ent(t *testing.T) {
	names := map[sqlfence.Dialect]string{
		sqlfence.PostgreSQL: dialect.Postgres,
		sqlfence.MySQL:      dialect.MySQL,
		sqlfence.SQLite:     dialect.SQLite,
	}
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		update := func(ctx context.Context, tx *sql.Tx) error {
			driver := entDriver(names[f.dialect], tx)
			beginAndWrite := func() dialect.Tx {
				inner, err := driver.Tx(ctx)
				require.NoError(t, err)
				require.NoError(t, inner.Exec(ctx, incrementWrites, []any{}, nil))
				return inner
			}
			committed := beginAndWrite()
			require.NoError(t, committed.Commit())
			require.ErrorIs(t, committed.Rollback(), sql.ErrTxDone, "a deferred Rollback must do nothing")

			outer := beginAndWrite()
			require.NoError(t, beginAndWrite().Commit())
			require.NoError(t, outer.Rollback())
			return driver.Close()
		}
		require.NoError(t, f.guard.Do(t.Context(), document(5), update))
		require.ErrorIs(t, f.guard.Do(t.Context(), document(4), update), token.ErrStale)
		require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t))
	})
}
