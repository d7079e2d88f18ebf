package suite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// attemptInterval is the delay between attempts during a failover. It limits the
// resolution of the measurement.
const attemptInterval = 2 * time.Millisecond

func leaderCrash() Workload { return leaderFailure("leader", "a leader crash", false) }

func leaderFreeze() Workload { return leaderFailure("frozen", "SIGSTOP of the leader", true) }

// leaderFailure measures how long a free key is unavailable to the surviving
// members after the leader is killed or frozen.
func leaderFailure(name, event string, freeze bool) Workload {
	return Workload{
		Name:        name,
		Description: "time from " + event + " to the next grant of a free key",
		Long:        true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			cluster, ok := t.Cluster.(driver.LeaderKiller)
			if !ok {
				return nil, &UnsupportedError{"not replicated"}
			}
			key := t.key(name)
			leader, err := cluster.Leader(ctx, key)
			if err != nil {
				return nil, err
			}
			survivors := poolsExcept(t.Cluster, leader)
			plan := loadgen.Plan{
				Workers: len(survivors), Keys: loadgen.One, Prefix: key,
				Duration: t.FailoverDuration, Pause: attemptInterval, IgnoreErrors: true, RecordGrants: true,
				Sufficient: 2 * t.KillAfter,
			}
			if freeze {
				plan.Duration *= 2 // ZooKeeper's followers wait 10 s for a silent leader
			}
			killedAt, result, err := runAndKill(ctx, t.KillAfter, survivors, plan, func() error {
				if freeze {
					return syscall.Kill(t.Cluster.PIDs()[leader], syscall.SIGSTOP)
				}
				return cluster.Kill(leader)
			})
			if freeze {
				err = errors.Join(err, cluster.Kill(leader))
			}
			if restartErr := cluster.RestartMember(ctx, leader); err != nil || restartErr != nil {
				return nil, errors.Join(err, restartErr)
			}
			elapsed, err := recoveryTime(result.Grants, killedAt)
			if err != nil {
				return nil, err
			}
			v := Values{}
			v.setTime(ToNextGrant, elapsed)
			v.setTime(LongestPause, result.LongestPause)
			return v, nil
		},
	}
}

func poolsExcept(c driver.Cluster, member int) []driver.Pool {
	return slices.Delete(slices.Clone(c.Pools()), member, member+1)
}

// runAndKill runs a plan and calls kill after delay. It returns the time of the
// kill.
func runAndKill(ctx context.Context, delay time.Duration, pools []driver.Pool, plan loadgen.Plan, kill func() error) (loadgen.Instant, loadgen.Result, error) {
	parts := plan.Split(len(pools))
	// Connect first, so that connection setup does not use up the delay.
	err := forEachPool(pools, func(i int, s driver.Pool) error { return s.Prepare(ctx, parts[i].Workers) })
	if err != nil {
		return 0, loadgen.Result{}, err
	}
	type outcome struct {
		result loadgen.Result
		err    error
	}
	done := make(chan outcome, 1)
	go func() {
		result, err := runConcurrently(ctx, pools, parts)
		done <- outcome{result, err}
	}()
	sleepErr := sleep(ctx, delay)
	killedAt := loadgen.Now()
	killErr := kill()
	end := <-done
	return killedAt, end.result, errors.Join(sleepErr, killErr, end.err)
}

// recoveryTime returns the time from killedAt to the first grant requested after
// it. Requests already in flight are ignored, because the old leader may have
// granted them.
func recoveryTime(grants []loadgen.Grant, killedAt loadgen.Instant) (time.Duration, error) {
	before := 0
	first := loadgen.Instant(0)
	for _, g := range grants {
		switch {
		case g.Granted < killedAt:
			before++
		case g.Requested >= killedAt && (first == 0 || g.Granted < first):
			first = g.Granted
		}
	}
	if before == 0 {
		return 0, errors.New("no grant before the kill")
	}
	if first == 0 {
		return 0, errors.New("no grant after the kill")
	}
	return first.Sub(killedAt), nil
}

const (
	holderTTL      = 5 * time.Second
	holderDuration = 6 * holderTTL
)

// holderCrash measures the time from killing a lock holder until the next waiter
// acquires the key.
func holderCrash() Workload {
	const name = "holder"
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("time from a holder crash to the next grant, TTL %v", holderTTL),
		Long:        true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			cluster, ok := t.Cluster.(driver.HolderStarter)
			if !ok {
				return nil, &UnsupportedError{"holder crash not supported"}
			}
			key := t.key(name)
			holder, err := cluster.Hold(ctx, key, holderTTL)
			if err != nil {
				return nil, err
			}
			plan := loadgen.Plan{Workers: 1, Keys: loadgen.One, Prefix: key, Duration: holderDuration, Iterations: 1, RecordGrants: true}
			killedAt, result, err := runAndKill(ctx, t.KillAfter, []driver.Pool{holder.Pool()}, plan, holder.Kill)
			if restoreErr := holder.Restore(ctx); err != nil || restoreErr != nil {
				return nil, errors.Join(err, restoreErr)
			}
			if len(result.Grants) != 1 || result.Grants[0].Granted < killedAt {
				return nil, fmt.Errorf("want one grant after the kill, got %v", result.Grants)
			}
			elapsed := result.Grants[0].Granted.Sub(killedAt)
			v := Values{}
			v.setTime(ToNextGrant, elapsed)
			v.set(ToNextGrantByTTL, elapsed.Seconds()/holderTTL.Seconds())
			return v, nil
		},
	}
}
