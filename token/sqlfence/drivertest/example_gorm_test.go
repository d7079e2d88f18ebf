package drivertest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"

	"gorm.io/driver/sqlite"
	"gorm.io/gorm"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// To use sqlfence with GORM, copy sqlTx for Fence, or gormTx for a Guard.

// sqlTx returns the transaction behind a GORM transaction, which Fence needs. For any other handle
// it returns nil, which Fence rejects.
func sqlTx(db *gorm.DB) *sql.Tx {
	conn := db.Statement.ConnPool
	if prepared, ok := conn.(*gorm.PreparedStmtTX); ok {
		conn = prepared.Tx
	}
	tx, _ := conn.(*sql.Tx)
	return tx
}

// gormTx returns a GORM handle that runs its statements in the transaction of a guard. In the
// functions of Do and DoConcurrent, use it in place of db.
func gormTx(ctx context.Context, db *gorm.DB, tx *sql.Tx) *gorm.DB {
	session := db.Session(&gorm.Session{Context: ctx, NewDB: true})
	session.Statement.ConnPool = tx
	return session
}

// Fence comes first in GORM's Transaction. A guard is created from db.DB().
func Example_gorm() {
	ctx := context.Background() // use lease.Context() in a real program
	conn, closeAll := openExample(ctx)
	defer closeAll()
	if err := sqlfence.Migrate(ctx, conn, sqlfence.SQLite); err != nil {
		log.Fatal(err)
	}
	db, err := gorm.Open(sqlite.New(sqlite.Config{Conn: conn}))
	if err != nil {
		log.Fatal(err)
	}

	set := func(cents int, lease token.Lease) error {
		return db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			if err := sqlfence.Fence(ctx, sqlTx(tx), sqlfence.SQLite, lease); err != nil {
				return err
			}
			return tx.Table("account").Where("id = ?", "ada").Update("cents", cents).Error
		})
	}
	fmt.Println(set(900, leaseWith(34)))
	fmt.Println(errors.Is(set(950, leaseWith(33)), token.ErrStale))

	sqlDB, err := db.DB()
	if err != nil {
		log.Fatal(err)
	}
	guard, err := sqlfence.New(sqlDB, sqlfence.SQLite, sqlfence.Config{})
	if err != nil {
		log.Fatal(err)
	}
	err = guard.Do(ctx, leaseWith(35), func(ctx context.Context, tx *sql.Tx) error {
		return gormTx(ctx, db, tx).Table("account").Where("id = ?", "ada").Update("cents", 800).Error
	})
	fmt.Println(err)
	// Output:
	// <nil>
	// true
	// <nil>
}
