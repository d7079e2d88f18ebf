package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/bench/driver"
)

func newFakeLoader() *fakeLoader {
	return &fakeLoader{
		fakeCluster: newFakeCluster(nil), found: 5,
		startupTimes: [driver.Members]time.Duration{time.Second, 3 * time.Second, 2 * time.Second},
	}
}

func TestLeases(t *testing.T) {
	l := newFakeLoader()
	v, err := find(t, "leases").Measure(t.Context(), Trial{Cluster: l, Leases: 3000, Idle: time.Millisecond})
	require.NoError(t, err)
	require.Equal(t, [driver.Members]int{1000, 1000, 1000}, l.leases)
	require.InDelta(t, 100, v[HeapReplica.Name], 1e-9)
	require.InDelta(t, 40, v[HeapHolder.Name], 1e-9)
	require.InDelta(t, 100+40/3.0, v[HeapPerLease.Name], 1e-9)
	require.Positive(t, v[FillPerSecond.Name])
	require.Positive(t, v[Renewals.Name])
	require.Equal(t, 3000.0, v[Startup.Name], "want the slowest member")
	require.Equal(t, 1500.0, v[StartupOpen.Name])
	require.Contains(t, v, StartupCPU.Name)
	require.Equal(t, 5.0, v[LeasesRecovered.Name])
}

func TestCapacity_CountMismatchFails(t *testing.T) {
	l := newFakeLoader()
	l.lagging = true
	_, err := find(t, "leases").Measure(t.Context(), Trial{Cluster: l, Leases: 300, Idle: time.Millisecond})
	require.ErrorContains(t, err, "member 3 has 299 leases")
	_, err = find(t, "waiters").Measure(t.Context(), Trial{Cluster: l, Waiters: 300})
	require.ErrorContains(t, err, "member 3 has 299 waiters")
}

func TestLeases_NoneRecoveredFails(t *testing.T) {
	l := newFakeLoader()
	l.found = 0
	_, err := find(t, "leases").Measure(t.Context(), Trial{Cluster: l, Leases: 300, Idle: time.Millisecond})
	require.ErrorContains(t, err, "no leases recovered")
}

func TestRenewing(t *testing.T) {
	l := newFakeLoader()
	v, err := find(t, "renewing").Measure(t.Context(), Trial{Cluster: l, Leases: 1_000_000, Idle: time.Millisecond})
	require.NoError(t, err)
	require.Positive(t, v[Renewals.Name])
	require.Equal(t, [driver.Members]int{fewLeases, fewLeases, fewLeases}, l.leases)
}

func TestWaiters(t *testing.T) {
	l := newFakeLoader()
	v, err := find(t, "waiters").Measure(t.Context(), Trial{Cluster: l, Waiters: 3000})
	require.NoError(t, err)
	require.Equal(t, [driver.Members]int{1000, 1000, 1000}, l.waiters)
	require.Equal(t, [driver.Members]int{waiterKeys, 0, 0}, l.leases)
	require.Equal(t, waiterKeys, l.queues)
	require.InDelta(t, 70+30/3.0, v[HeapPerWaiter.Name], 1e-9)
	require.InDelta(t, 30, v[HeapWaiterNode.Name], 1e-9)
	require.InDelta(t, 5, v[StacksWaiterNode.Name], 1e-9)
	require.Equal(t, [driver.Members]bool{true, true, true}, l.canceled)
}
