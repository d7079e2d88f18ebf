package drivertest

import (
	"context"
	"database/sql"
	"fmt"
	"log"

	"github.com/jmoiron/sqlx"

	"github.com/palisade-go/palisade/token/sqlfence"
)

// To use a Guard with sqlx, copy sqlxTx. Fence needs no helper: pass it the field Tx of a *sqlx.Tx.

// sqlxTx returns an sqlx handle that runs its statements in tx, with the settings of template.
//
// Do not use &sqlx.Tx{Tx: tx}, which lacks the driver's name, so its named queries fail on
// PostgreSQL. A type that embeds it and adds DriverName is not enough either. sqlx would not
// recognize it, and would map struct fields by its default rules instead of by the pool's Mapper.
func sqlxTx(template *sqlx.Tx, tx *sql.Tx) *sqlx.Tx {
	wrapped := *template
	wrapped.Tx = tx
	return &wrapped
}

func Example_sqlx() {
	ctx := context.Background() // use lease.Context() in a real program
	conn, closeAll := openExample(ctx)
	defer closeAll()
	db := sqlx.NewDb(conn, "sqlite")
	if err := sqlfence.Migrate(ctx, db.DB, sqlfence.SQLite); err != nil {
		log.Fatal(err)
	}
	guard, err := sqlfence.New(db.DB, sqlfence.SQLite, sqlfence.Config{})
	if err != nil {
		log.Fatal(err)
	}

	// Once at startup, begin a transaction and roll it back.
	template, err := db.Beginx()
	if err != nil {
		log.Fatal(err)
	}
	if err := template.Rollback(); err != nil {
		log.Fatal(err)
	}

	type account struct {
		ID    string
		Cents int64
	}
	err = guard.Do(ctx, leaseWith(34), func(ctx context.Context, tx *sql.Tx) error {
		const update = `UPDATE account SET cents = :cents WHERE id = :id`
		_, err := sqlxTx(template, tx).NamedExecContext(ctx, update, account{ID: "ada", Cents: 900})
		return err
	})
	fmt.Println(err)
	// Output: <nil>
}
