package jobtest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// This file tests what a job logs.

func TestPeriodic_LogsHealthyPeriod(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.startProcess(steps{work: sleeping(50 * second), save: sleeping(2 * second)})
		b.requireBills(2*minute, "0-1")
		require.Regexp(b, `INFO.*has saved a period.* key=billing from=\S+ to=\S+ work=50s save=2s`, b.logs.String())
		require.NotRegexp(b, "ERROR|WARN.*periodic", b.logs.String())
	})
}

// Each step ignores its context.
func TestPeriodic_LogsStepThatHangs(t *testing.T) {
	const hangTime = 4 * minute
	for name, hanging := range map[string]steps{
		"work": {work: once(sleeping(hangTime))},
		"save": {save: once(sleeping(hangTime))},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				b.startProcess(hanging)
				record := `.*is still running.* key=billing from=\S+ to=\S+ step=` + name
				b.sleepUntil(minute + 31*second)
				require.Regexp(b, "INFO"+record, b.logs.String())
				require.NotRegexp(b, "WARN"+record, b.logs.String())
				b.sleepUntil(minute + hangTime - second)
				require.Regexp(b, "WARN"+record, b.logs.String())
			})
		})
	}
}

func TestPeriodic_ManyJobsShareLogLimit(t *testing.T) {
	const (
		jobs = 50
		// A limit allows ten records at once, and ten more within the following minute.
		maxLimited = 20
	)
	runBillingTest(t, func(b *billingTest) {
		p := b.newProcess(b.db)
		for i := range jobs {
			b.job.Name = fmt.Sprint("job ", i)
			b.run(p, steps{})
		}
		b.sleepUntil(2*minute - second)
		require.LessOrEqual(b, strings.Count(b.logs.String(), "has saved"), maxLimited)

		b.exec(`DROP TABLE palisade_job`)
		b.sleepUntil(3 * minute)
		logs := b.logs.String()
		for i := range jobs {
			require.Regexp(b, fmt.Sprintf(`has failed.*key="job %d"`, i), logs)
		}
		require.LessOrEqual(b, strings.Count(logs, "has failed"), jobs+maxLimited)
		require.Regexp(b, "has failed.*suppressed=", logs)
	})
}
