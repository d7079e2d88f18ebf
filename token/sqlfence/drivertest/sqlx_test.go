package drivertest

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jmoiron/sqlx"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

// sqlxTx returns an sqlx handle that runs its statements in tx.
func sqlxTx(db *sqlx.DB, tx *sql.Tx) sqlx.ExtContext {
	return txWithDriver{&sqlx.Tx{Tx: tx, Mapper: db.Mapper}, db}
}

type txWithDriver struct {
	*sqlx.Tx
	db *sqlx.DB
}

// sqlx chooses placeholders by the driver's name, which only its own transactions have.
func (t txWithDriver) DriverName() string { return t.db.DriverName() }

func (t txWithDriver) Rebind(query string) string { return t.db.Rebind(query) }

func (t txWithDriver) BindNamed(query string, arg any) (string, []any, error) {
	return t.db.BindNamed(query, arg)
}

func TestGuard_Sqlx(t *testing.T) {
	type change struct {
		DocumentID string `db:"id"`
		Writes     int64
	}
	const update = `UPDATE document SET writes = writes + :writes WHERE id = :id`
	arg := change{DocumentID: "document", Writes: 1}
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		db := sqlx.NewDb(f.db, "pgx")
		_, err := write(t.Context(), document(5), func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			_, err := sqlx.NamedExecContext(ctx, &sqlx.Tx{Tx: tx, Mapper: db.Mapper}, update, arg)
			return nil, err
		})
		require.ErrorContains(t, err, "syntax error", "without the helper")

		increment := func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			ext := sqlxTx(db, tx)
			if _, err := sqlx.NamedExecContext(ctx, ext, update, arg); err != nil {
				return nil, err
			}
			var got change
			query, args, err := ext.BindNamed(`SELECT id, writes FROM document WHERE id = :id`, arg)
			require.NoError(t, err)
			require.NoError(t, sqlx.GetContext(ctx, ext, &got, query, args...))
			require.Equal(t, arg, got)
			return nil, sqlx.GetContext(ctx, ext, &got, ext.Rebind(`SELECT id, writes FROM document WHERE id = ?`), "document")
		}
		_, err = write(t.Context(), document(5), increment)
		require.NoError(t, err)
		_, err = write(t.Context(), document(4), increment)
		require.ErrorIs(t, err, token.ErrStale)
		require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t))
	})
}
