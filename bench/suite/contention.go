package suite

import (
	"context"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
)

const (
	transferWorkers = 48
	transferHold    = 5 * time.Millisecond
)

// There is a transfer workload for each number of accounts and each Zipf exponent.
var (
	TransferSizes = []int{2, 8}
	TransferSkews = []float64{0, 0.6, 0.99} // the last is the default of YCSB
)

// TransferName returns the name of a transfer workload.
func TransferName(size int, skew float64) string {
	if skew == 0 {
		return fmt.Sprintf("transfer-%d-uniform", size)
	}
	return fmt.Sprintf("transfer-%d-zipf%v", size, skew)
}

// ContentionWorkloads returns the workloads in which separate clients wait for each other.
func ContentionWorkloads() []Workload {
	var list []Workload
	for _, size := range TransferSizes {
		for _, skew := range TransferSkews {
			action := fmt.Sprintf("hold %d of %d accounts for %v, with Zipf exponent %v", size, loadgen.AccountCount, transferHold, skew)
			plan := loadgen.Plan{Workers: transferWorkers, Keys: loadgen.Accounts, SetSize: size, Skew: skew, Hold: transferHold}
			list = append(list, contended(TransferName(size, skew), action, plan))
		}
	}
	for _, workers := range []int{16, 256} {
		plan := loadgen.Plan{Workers: workers, Keys: loadgen.One}
		list = append(list, contended(fmt.Sprint("hot-", workers), "contend for one key", plan))
	}
	return list
}

// contended returns a workload whose workers each have their own client, which rules out local
// handoffs.
//
// It leaves Workload.Workers unset, so that the turns of all systems have the same length. A worker
// that starves waits until the turn ends, so the longest waits would not be comparable otherwise.
func contended(name, action string, plan loadgen.Plan) Workload {
	plan.Contended = true
	return Workload{
		Name:            name,
		Description:     fmt.Sprintf("%d workers with their own clients %s", plan.Workers, action),
		Systems:         []string{"clients", "etcd", "redis", "postgres"},
		ClientPerWorker: true,
		Long:            true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			turn := plan
			turn.Prefix = t.key(name)
			turn.Warmup = contendedTurns * t.Warmup
			turn.Duration = contendedTurns * t.Duration
			return measurePairs(ctx, t.Cluster.Pools(), turn)
		},
	}
}
