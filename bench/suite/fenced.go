package suite

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// The metrics of the fenced workloads. The time of a write includes taking and releasing its lock.
var (
	CommitsPerSecond   = Metric{"commits/s", "1/s", true}
	WriteP50           = Metric{"write p50", "ms", false}
	WriteP99           = Metric{"write p99", "ms", false}
	FailedTransactions = Metric{"failed transactions", "", false}
)

const (
	// transactionWork is the length of a long transaction.
	transactionWork = 20 * time.Millisecond
	// minTransactionsPerTurn is the number of long transactions that fit into a turn. The workers
	// commit almost in step, so one commit more or less for each changes the rate by only 2%.
	minTransactionsPerTurn = 50
)

// protections has the last part of a workload's name and of its description.
var protections = map[driver.Protection]struct{ name, description string }{
	driver.Unprotected:  {"none", "without a lock or fence"},
	driver.AdvisoryLock: {"advisory", "each under an advisory lock"},
	driver.OwnLease:     {"lock", "each under a new lease, without a fence"},
	driver.OwnFence:     {"lock-fence", "each under a new lease, with Fence"},
	driver.HeldFence:    {"held", "under one held lease, with Fence"},
	driver.DoConcurrent: {"concurrent", "under one held lease, with DoConcurrent"},
}

func fencedWorkloads() []Workload {
	short := driver.Transaction{Isolation: sql.LevelReadCommitted}
	committed := driver.Transaction{Isolation: sql.LevelReadCommitted, Work: transactionWork}
	repeatable := driver.Transaction{Isolation: sql.LevelRepeatableRead, Work: transactionWork}
	return slices.Concat(
		fenced("fenced-1", 1, short, driver.AdvisoryLock, driver.OwnLease, driver.OwnFence, driver.HeldFence),
		fenced("fenced-16", 16, short, driver.AdvisoryLock, driver.OwnLease, driver.OwnFence),
		fenced("fenced-committed", 16, committed, driver.HeldFence, driver.DoConcurrent),
		fenced("fenced-repeatable", 16, repeatable, driver.HeldFence, driver.DoConcurrent),
	)
}

// fenced returns workloads that run tx in the same rounds: unprotected, and with each protection.
func fenced(prefix string, workers int, tx driver.Transaction, compared ...driver.Protection) []Workload {
	length := "short"
	if tx.Work > 0 {
		length = tx.Work.String()
	}
	var list []Workload
	for _, p := range append([]driver.Protection{driver.Unprotected}, compared...) {
		name := prefix + "-" + protections[p].name
		protected := tx
		protected.Protection = p
		list = append(list, Workload{
			Name:        name,
			Description: fmt.Sprintf("%s, %s transactions at %v, %s", plural(workers, "worker"), length, tx.Isolation, protections[p].description),
			Systems:     []string{"clients"},
			Comparison:  prefix + "-" + protections[driver.Unprotected].name,
			Measure: func(ctx context.Context, t Trial) (Values, error) {
				return measureTransactions(ctx, t, name, workers, protected)
			},
		})
	}
	return list
}

func measureTransactions(ctx context.Context, t Trial, name string, workers int, tx driver.Transaction) (Values, error) {
	c, ok := t.Cluster.(driver.Transactor)
	if !ok {
		return nil, &UnsupportedError{"transactions not supported"}
	}
	if reason := (driver.Postgres{}).Missing(); reason != "" {
		return nil, &UnsupportedError{"PostgreSQL: " + reason}
	}
	// In every other case, a single failed transaction fails the workload.
	expectConflicts := tx.Protection == driver.HeldFence && tx.Isolation == sql.LevelRepeatableRead
	result, err := c.Transact(ctx, tx, loadgen.Plan{
		Workers:      workers,
		Prefix:       t.key(name),
		Warmup:       t.Warmup,
		Duration:     max(t.Duration, minTransactionsPerTurn*tx.Work),
		IgnoreErrors: expectConflicts,
	})
	if err != nil {
		return nil, err
	}
	v := Values{}
	v.set(CommitsPerSecond, result.PerSecond())
	v.set(FailedTransactions, float64(result.Failures))
	if result.Pairs > 0 {
		v.setTime(WriteP50, result.Acquire.Quantile(0.5))
		v.setTime(WriteP99, result.Acquire.Quantile(0.99))
	}
	return v, nil
}
