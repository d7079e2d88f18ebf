package suite

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/bench/driver"
)

// fakeLoader reports synthetic memory use. A lease takes 100 bytes per replica and 40 on its
// holder.
type fakeLoader struct {
	*fakeCluster
	leases        atomic.Int64
	lostInRestart int64
	batches       uint64 // incremented by each call of ClientStats
}

func (l *fakeLoader) Fill(_ context.Context, _ int, load driver.Load) error {
	l.leases.Add(int64(load.Count))
	return nil
}

func (l *fakeLoader) Stats(context.Context) ([]driver.Stats, error) {
	n := int(l.leases.Load())
	return slices.Repeat([]driver.Stats{{Heap: uint64(5000 + 100*n), Leases: n}}, driver.Members), nil
}

func (l *fakeLoader) ClientStats(context.Context) ([]driver.Stats, error) {
	l.batches++
	return []driver.Stats{{Heap: uint64(5000 + 40*l.leases.Load()), Batches: l.batches}}, nil
}

func (l *fakeLoader) Restart(context.Context) error {
	l.leases.Add(-l.lostInRestart)
	return nil
}

func (l *fakeLoader) Rebuild(context.Context, int, int) error { return nil }

func TestLeases(t *testing.T) {
	v, err := find(t, "leases").Measure(t.Context(), Trial{Cluster: &fakeLoader{}, Leases: 3000, Idle: time.Millisecond})
	require.NoError(t, err)
	require.InDelta(t, 100, v[HeapReplica.Name], 1e-9)
	require.InDelta(t, 40, v[HeapHolder.Name], 1e-9)
	require.InDelta(t, 100+40/3.0, v[HeapPerLease.Name], 1e-9)
	require.Positive(t, v[FillPerSecond.Name])
	require.Positive(t, v[Renewals.Name])
	require.Equal(t, 3000.0, v[LeasesKept.Name])
}

func TestLeases_LossFails(t *testing.T) {
	_, err := find(t, "leases").Measure(t.Context(), Trial{Cluster: &fakeLoader{lostInRestart: 1}, Leases: 300})
	require.ErrorContains(t, err, "member 3 has 299 leases")
}
