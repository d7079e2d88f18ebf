package drivertest

import (
	"context"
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
	return entTxDriver{entsql.NewDriver(name, entsql.Conn{ExecQuerier: tx})}
}

type entTxDriver struct{ dialect.Driver }

// Tx keeps ent in the fenced transaction when a call such as UpdateOne begins its own.
func (d entTxDriver) Tx(context.Context) (dialect.Tx, error) { return dialect.NopTx(d), nil }

// Close does nothing, because the caller of entDriver ends the transaction.
func (entTxDriver) Close() error { return nil }

// The test makes the calls of a generated client's UpdateOne, so it needs no generated code.
func TestGuard_Ent(t *testing.T) {
	f := newFixture(t, targets()[0], sqlfence.Config{})
	update := func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		driver := entDriver(dialect.SQLite, tx)
		inner, err := driver.Tx(ctx)
		require.NoError(t, err)
		require.NoError(t, inner.Exec(ctx, incrementWrites, []any{}, nil))
		require.NoError(t, inner.Commit())
		return nil, driver.Close()
	}
	_, err := f.guard.DoWithReceipt(t.Context(), token.Write{Resource: "document", Token: 5}, update)
	require.NoError(t, err)
	_, err = f.guard.DoWithReceipt(t.Context(), token.Write{Resource: "document", Token: 4}, update)
	require.ErrorIs(t, err, token.ErrStale)
	require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t))
}
