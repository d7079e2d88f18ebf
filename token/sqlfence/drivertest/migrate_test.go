package drivertest

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// migrateConcurrently calls Migrate from several pools at once.
func (f fixture) migrateConcurrently(t *testing.T) {
	const processes = 8
	start, done := make(chan struct{}), make(chan error, processes)
	for range processes {
		db := f.connect(t)
		go func() {
			<-start
			done <- sqlfence.Migrate(context.Background(), db, f.dialect)
		}()
	}
	close(start)
	for range processes {
		require.NoError(t, <-done)
	}
}

func TestMigrate_Concurrent(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := fixture{target: tgt, connect: tgt.open(t)}
		f.migrateConcurrently(t)
		f.db = f.connect(t)
		require.EqualValues(t, 1, f.queryInt(t, `SELECT count(*) FROM palisade_schema`))
		require.EqualValues(t, sqlfence.SchemaVersion, f.queryInt(t, `SELECT version FROM palisade_schema`))
	})
}

func TestMigrate_KeepsData(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		w := token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}
		_, err := f.guard.DoWithReceipt(context.Background(), w, f.increment(5))
		require.NoError(t, err)
		require.NoError(t, sqlfence.Migrate(context.Background(), f.db, tgt.dialect))
		require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, f.dbState(t))
	})
}

func TestSchema_Idempotent(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := fixture{target: tgt, db: tgt.open(t)(t)}
		for range 2 {
			f.execScript(t, sqlfence.Schema(tgt.dialect))
		}
		require.NoError(t, sqlfence.Migrate(context.Background(), f.db, tgt.dialect))
		require.NoError(t, newGuard(t, tgt, f.db, sqlfence.Config{}).Accept(context.Background(),
			token.Write{Resource: "document", Token: 5}))
	})
}

func TestMigrate_RejectsNewerSchema(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		f.exec(t, `INSERT INTO palisade_schema (version) VALUES ($1)`, sqlfence.SchemaVersion+1)
		err := sqlfence.Migrate(context.Background(), f.db, tgt.dialect)
		require.ErrorIs(t, err, sqlfence.ErrSchema)
		require.ErrorContains(t, err, "found version 2, want at most 1")
	})
}

func TestMigrate_CompletesPartialSchema(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		f.exec(t, `DELETE FROM palisade_schema`)
		f.exec(t, `DROP TABLE palisade_operation`)
		require.NoError(t, sqlfence.Migrate(context.Background(), f.db, tgt.dialect))
		require.Equal(t, dbState{}, f.dbState(t))
		require.EqualValues(t, 1, f.queryInt(t, `SELECT version FROM palisade_schema`))
	})
}

// These grants are the ones listed in docs/guides/sql.md.
func TestGuard_MinimalPrivileges(t *testing.T) {
	c := inOwnSchema(t, postgresConfig(t))
	owner := connectTo(c)(t)
	require.NoError(t, sqlfence.Migrate(context.Background(), owner, sqlfence.PostgreSQL))
	f := fixture{target: postgresAt(sql.LevelDefault), db: owner}
	schema := c.RuntimeParams["search_path"]
	role := "role_of_" + schema
	f.exec(t, `CREATE ROLE `+role)
	t.Cleanup(func() {
		db := stdlib.OpenDB(*c)
		defer db.Close()
		_, err := db.ExecContext(context.Background(), `DROP OWNED BY `+role+`; DROP ROLE `+role)
		require.NoError(t, err)
	})
	f.exec(t, `GRANT USAGE ON SCHEMA `+schema+` TO `+role)
	f.exec(t, `GRANT SELECT ON palisade_schema TO `+role)
	f.exec(t, `GRANT SELECT, UPDATE ON palisade_floor TO `+role)
	f.exec(t, `GRANT SELECT, INSERT, UPDATE, DELETE ON palisade_fence, palisade_registration, palisade_operation TO `+role)

	limited := c.Copy()
	limited.RuntimeParams["role"] = role
	db := connectTo(limited)(t)
	ctx := context.Background()
	require.NoError(t, sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL))
	g := newGuard(t, f.target, db, sqlfence.Config{})
	_, err := g.DoConcurrentWithReceipt(ctx, token.WithIdempotencyKey(document(5), "export"), nothing)
	require.NoError(t, err)
	require.NoError(t, g.Accept(ctx, token.Write{Resource: "document", Token: 6}))
	f.guard = g
	require.Equal(t, 1, f.pruneAll(t))
	_, err = g.PruneReceipts(ctx, "", pruneAge)
	require.NoError(t, err)
	_, err = db.ExecContext(ctx, `CREATE TABLE other (id bigint)`)
	require.ErrorContains(t, err, "42501", "the role is limited")
}
