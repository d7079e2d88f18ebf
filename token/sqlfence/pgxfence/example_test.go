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

var lease token.Lease // from Coordinator.Acquire or Do

func ExampleFence() {
	ctx := context.Background() // use lease.Context() in a real program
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
		if err := pgxfence.Fence(ctx, tx, lease); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, `UPDATE account SET cents = cents - 100 WHERE id = 'ada'`)
		return err
	})
	if err != nil {
		log.Print(err)
	}
}

var pool *pgxpool.Pool

func ExampleNew() {
	ctx := context.Background() // use lease.Context() in a real program
	guard, err := pgxfence.New(pool, sqlfence.Config{})
	if err != nil {
		log.Fatal(err)
	}
	err = guard.DoConcurrent(ctx, lease, func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `UPDATE account SET cents = cents - 100 WHERE id = 'ada'`)
		return err
	})
	if err != nil {
		log.Print(err)
	}
}
