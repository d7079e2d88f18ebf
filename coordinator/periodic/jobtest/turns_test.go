package jobtest

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file tests many jobs that share a Runner.

// A slowDriver delays each query outside a transaction.
type slowDriver struct {
	sqlfence.Driver[*sql.Tx]
	delay time.Duration
}

func (d slowDriver) Query(ctx context.Context, query string, args, dest []any, row func()) error {
	time.Sleep(d.delay)
	return d.Driver.Query(ctx, query, args, dest, row)
}

// All jobs are due together. Their reads together take far longer than the limit of one.
func TestPeriodic_ManyJobsTakeTurns(t *testing.T) {
	const (
		jobs    = 40
		maxRuns = 3
	)
	runBillingTest(t, func(b *billingTest) {
		b.config = periodic.Config{MaxRuns: maxRuns, TxTimeout: second}
		p := b.newProcessWith(func(d sqlfence.Driver[*sql.Tx]) sqlfence.Driver[*sql.Tx] {
			return slowDriver{d, 100 * time.Millisecond}
		})

		var mu sync.Mutex
		var running, peak int
		add := func(n int) {
			mu.Lock()
			defer mu.Unlock()
			running += n
			peak = max(peak, running)
		}
		for i := range jobs {
			b.job.Name = fmt.Sprint("job ", i)
			b.run(p, steps{work: func(context.Context, *jobProcess) error {
				add(1)
				defer add(-1)
				time.Sleep(second)
				return nil
			}})
		}
		b.requireBills(2*minute-second, strings.TrimSpace(strings.Repeat("0-1 ", jobs)))
		add(0)
		require.Equal(b, maxRuns, peak)
		require.NotContains(b, b.logs.String(), "ERROR")
	})
}

// Each job always has a period to run, and waits longer for its turn than between two polls.
func TestPeriodic_WaitingJobKeepsItsPlace(t *testing.T) {
	const (
		jobs     = 12
		workTime = 10 * second
		rounds   = 2
	)
	runBillingTest(t, func(b *billingTest) {
		b.config.MaxRuns = 1
		p := b.newProcess(b.db)
		for i := range jobs {
			b.job.Name = fmt.Sprint("job ", i)
			b.run(p, steps{work: sleeping(workTime)})
		}
		want := strings.Repeat("0-1 ", jobs) + strings.Repeat("1-2 ", jobs)
		b.requireBills(minute+rounds*jobs*workTime+second, strings.TrimSpace(want))
	})
}

// The job waits for a turn in one process, while another process runs it.
func TestPeriodic_GaugeIsCurrentWhileJobWaits(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.config.MaxRuns = 1
		busy := b.newProcess(b.db)
		waiting := b.job
		b.job.Name = "slow"
		b.run(busy, steps{work: untilCanceled})
		b.sleepUntil(second)
		b.job = waiting
		b.job.Delay = second
		b.run(busy, steps{})
		b.sleepUntil(minute + 10*second)
		b.startProcess(steps{})

		b.requireBills(3*minute+50*second, "0-1 1-2 2-3")
		overdue := bridge.AdminOf(busy.Coordinator()).Jobs().Overdue()
		require.Zero(b, overdue["billing"])
	})
}
