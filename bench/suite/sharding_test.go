package suite

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// fakeSharded is a cluster whose leader is member 1. Each of its workers completes one pair per
// iteration, or one in all if there is no limit.
type fakeSharded struct {
	fakeLeaderKiller
	tags []string

	mu       sync.Mutex
	counters [driver.Members]driver.Counters
}

// newFakeSharded returns a cluster that calls update each time that a pool runs a plan.
func newFakeSharded(update func(pool int, p loadgen.Plan, members []driver.Counters)) *fakeSharded {
	c := &fakeSharded{tags: strings.Fields("{a} {b} {c} {d} {e} {f} {g} {h}")}
	c.fakeCluster = newFakeCluster(func(pool int, p loadgen.Plan) (loadgen.Result, error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		update(pool, p, c.counters[:])
		return fakeResult(p, func(int) uint64 { return uint64(max(p.Iterations, 1)) }), nil
	})
	return c
}

func (c *fakeSharded) Tags(context.Context) ([]string, error) { return c.tags, nil }

func (c *fakeSharded) Counters(context.Context) ([]driver.Counters, error) {
	counters := c.counters
	return counters[:], nil
}

func TestBandwidth_Keys(t *testing.T) {
	for name, want := range map[string][]string{
		"bandwidth-3":      {"kkk/7", "kkk/7", "kkk/7"},
		"bandwidth-3-tags": {"{a}/7", "{b}/7", "{c}/7"},
	} {
		c := newFakeSharded(func(pool int, _ loadgen.Plan, members []driver.Counters) { members[pool].LogBusy++ })
		v, err := find(t, name).Measure(t.Context(), Trial{Cluster: c, Duration: time.Second, Round: 7})
		require.NoError(t, err)
		require.EqualValues(t, bandwidthWorkers, v[PairsPerSecond.Name])
		for i, pool := range c.pools {
			require.Equal(t, want[i], pool.plans[0].Prefix, name)
		}
	}
}

func TestBandwidth_FailsWithoutLimit(t *testing.T) {
	c := newFakeSharded(func(int, loadgen.Plan, []driver.Counters) {})
	_, err := find(t, "bandwidth-1").Measure(t.Context(), Trial{Cluster: c, Duration: time.Second})
	require.ErrorContains(t, err, "no write to the log")
}

func TestDelayed_PoolsAndKeys(t *testing.T) {
	for _, c := range []struct {
		name    string
		workers [driver.Members]int
		tags    string
	}{
		{"delay-leader-1", [...]int{0, 1, 0}, "{a}"},
		{"delay-follower-8", [...]int{0, 0, 1}, "{a}{b}{c}{d}{e}{f}{g}{h}"},
		{"delay-contended-8", [...]int{1, 1, 1}, "{a}{b}{c}{d}{e}{f}{g}{h}"},
	} {
		var workers [driver.Members]int
		var plan loadgen.Plan
		cluster := newFakeSharded(func(pool int, p loadgen.Plan, _ []driver.Counters) {
			workers[pool] += p.Workers
			plan = p
		})
		v, err := find(t, c.name).Measure(t.Context(), Trial{Cluster: cluster, Duration: time.Second})
		require.NoError(t, err)
		require.InEpsilon(t, 2, v[AcquireP50.Name], 0.01)
		require.Equal(t, c.workers, workers, c.name)
		require.Equal(t, loadgen.Listed, plan.Keys)
		require.Equal(t, c.tags, strings.ReplaceAll(strings.Join(plan.List, ""), c.name+"/0", ""))
	}
}

func TestComparisons_HaveOneKindOfTurn(t *testing.T) {
	for _, w := range All() {
		if w.Comparison != "" {
			other := find(t, w.Comparison)
			require.Equal(t, w.Comparison, other.ComparisonName(), w.Name)
			require.Equal(t, other.Long, w.Long, w.Name)
			require.False(t, w.Exclusive || other.Exclusive, w.Name)
		}
	}
}
