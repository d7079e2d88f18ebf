package drivertest

import (
	"context"
	"crypto/rand"
	"database/sql"
	"testing"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// entDriver returns an ent driver that runs all statements in tx.
func entDriver(name string, tx *sql.Tx) dialect.Driver {
	return entTxDriver{entsql.NewDriver(name, entsql.Conn{ExecQuerier: tx}), tx}
}

type entTxDriver struct {
	dialect.Driver
	tx *sql.Tx
}

// Close does nothing, because the caller of entDriver ends the transaction.
func (entTxDriver) Close() error { return nil }

// Tx sets a savepoint, so that ent stays in the fenced transaction.
func (d entTxDriver) Tx(ctx context.Context) (dialect.Tx, error) {
	s := &entSavepoint{entTxDriver: d, name: "ent_" + rand.Text()}
	_, err := d.tx.ExecContext(ctx, "SAVEPOINT "+s.name)
	return s, err
}

type entSavepoint struct {
	entTxDriver
	name  string
	ended bool
}

func (s *entSavepoint) Commit() error   { return s.end("RELEASE") }
func (s *entSavepoint) Rollback() error { return s.end("ROLLBACK TO") }

func (s *entSavepoint) end(verb string) error {
	if s.ended {
		return sql.ErrTxDone
	}
	s.ended = true
	_, err := s.tx.Exec(verb + " SAVEPOINT " + s.name)
	return err
}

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
