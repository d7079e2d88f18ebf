package drivertest

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
)

// To use sqlfence with ent, copy everything in this file but the example.

// entDriver returns an ent driver that runs all statements in tx. It is needed because ent does not
// expose the *sql.Tx behind its own transactions. In each fenced transaction, make a client with
// your generated package, and use it as usual:
//
//	client := ent.NewClient(ent.Driver(entDriver(dialect.Postgres, tx)))
//
// If you began tx yourself, also commit it. The client differs from the ordinary one:
//
//   - Only this client is fenced. Writes through the ordinary client run outside tx. So does Update
//     on an entity that the ordinary client loaded.
//   - client.Tx sets a savepoint, so its writes commit only with tx. client.BeginTx panics. Outside
//     client.Tx, a mutation's Tx method returns an error.
//   - It has only the hooks and interceptors of your schema. If you add more with Use or Intercept,
//     add them to this client too.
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

// The example calls the driver as a generated client would.
func Example_ent() {
	ctx := context.Background() // use lease.Context() in a real program
	guard, closeAll := openGuard(ctx)
	defer closeAll()

	err := guard.Do(ctx, leaseWith(34), func(ctx context.Context, tx *sql.Tx) error {
		driver := entDriver(dialect.SQLite, tx)
		return driver.Exec(ctx, `UPDATE account SET cents = ? WHERE id = ?`, []any{900, "ada"}, nil)
	})
	fmt.Println(err)
	// Output: <nil>
}
