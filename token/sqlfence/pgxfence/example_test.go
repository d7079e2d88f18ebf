package pgxfence_test

import (
	"context"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/token/sqlfence/pgxfence"
)

func ExampleFence() {
	ctx, fence := context.Background(), token.Token(34) // use lease.Context() and lease.Token()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	db := stdlib.OpenDBFromPool(pool)
	defer db.Close()
	if err := sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL); err != nil {
		log.Fatal(err)
	}

	err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if err := pgxfence.Fence(ctx, tx, "account/ada", fence); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, `UPDATE account SET cents = cents - 100 WHERE id = 'ada'`)
		return err
	})
	if err != nil {
		log.Print(err)
	}
}
