package periodic_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"time"
	_ "time/tzdata" // for an image without zone files

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// These stand for the rest of the program.
var (
	ctx context.Context          // ends when the process should stop
	c   *coordinator.Coordinator // from member.Open or coordinator.Connect
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// bill does the slow part of a period, and returns the function that saves its result.
func bill(ctx context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
	// Slow calls, such as for the month's prices, go here.
	return func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, `WITH billed AS (
			UPDATE usage SET month = $1 WHERE month IS NULL AND at < $2 RETURNING cents)
			INSERT INTO invoice (month, cents) SELECT $1, coalesce(sum(cents), 0) FROM billed`, p.From, p.To)
		return err
	}, nil
}

// Every process of the service runs this. Each month in Berlin gets exactly one invoice.
func Example() {
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL")) // import _ "github.com/jackc/pgx/v5/stdlib"
	check(err)
	check(periodic.Migrate(ctx, db, sqlfence.PostgreSQL))
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{})
	check(err)
	runner, err := periodic.New(c, guard, periodic.Config{}) // share it among all jobs
	check(err)

	berlin, err := time.LoadLocation("Europe/Berlin")
	check(err)
	start := time.Date(2030, time.January, 1, 0, 0, 0, 0, berlin)
	job := periodic.Job{Name: "billing", Schedule: periodic.Monthly(berlin, 0, 0), Start: start}
	err = runner.Run(ctx, job, bill) // blocks until ctx is done
	if ctx.Err() == nil {
		log.Print(err)
	}
}

// Berlin's clocks skip 02:30 on March 31, 2030.
func ExampleDaily() {
	berlin, err := time.LoadLocation("Europe/Berlin")
	check(err)
	daily := periodic.Daily(berlin, 2, 30)
	end := time.Date(2030, time.March, 30, 0, 0, 0, 0, berlin)
	for range 3 {
		end = daily(end)
		fmt.Println(end.Format("Jan 2 15:04 MST"))
	}
	// Output:
	// Mar 30 02:30 CET
	// Mar 31 03:00 CEST
	// Apr 1 02:30 CEST
}
