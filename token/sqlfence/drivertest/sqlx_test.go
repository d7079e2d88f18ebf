package drivertest

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jmoiron/sqlx"
	"github.com/jmoiron/sqlx/reflectx"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestGuard_Sqlx(t *testing.T) {
	type change struct {
		DocumentID string `json:"id"`
		Writes     int64  `json:"writes"`
	}
	const update = `UPDATE document SET writes = writes + :writes WHERE id = :id`
	arg := change{DocumentID: "document", Writes: 1}
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		db := sqlx.NewDb(f.db, "pgx")
		db.Mapper = reflectx.NewMapper("json")
		template, err := db.Beginx()
		require.NoError(t, err)
		require.NoError(t, template.Rollback())

		_, err = write(t.Context(), document(5), func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			_, err := sqlx.NamedExecContext(ctx, &sqlx.Tx{Tx: tx, Mapper: db.Mapper}, update, arg)
			return nil, err
		})
		require.ErrorContains(t, err, "syntax error", "without the helper")

		increment := func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			wrapped := sqlxTx(template, tx)
			if _, err := wrapped.NamedExecContext(ctx, update, arg); err != nil {
				return nil, err
			}
			var got change
			query := wrapped.Rebind(`SELECT id, writes FROM document WHERE id = ?`)
			require.NoError(t, wrapped.GetContext(ctx, &got, query, "document"))
			require.Equal(t, arg, got)
			return nil, nil
		}
		_, err = write(t.Context(), document(5), increment)
		require.NoError(t, err)
		_, err = write(t.Context(), document(4), increment)
		require.ErrorIs(t, err, token.ErrStale)
		require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t))
	})
}
