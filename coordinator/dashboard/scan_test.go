package dashboard

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

func invalidateScan(d *Dashboard) {
	d.scanCache.mu.Lock()
	defer d.scanCache.mu.Unlock()
	d.scanCache.expires = time.Time{}
}

func TestScan_ReportsIteratorError(t *testing.T) {
	keys := func(yield func(coordinator.KeyInfo, error) bool) {
		if yield(coordinator.KeyInfo{Key: "key", QueueLength: 1}, nil) {
			yield(coordinator.KeyInfo{}, coordinator.ErrUnavailable)
		}
	}
	result := New(Options{}).scanKeys(keys)
	require.ErrorIs(t, result.err, coordinator.ErrUnavailable)
	require.Len(t, result.queues, 1)

	var search searchResult
	s := searcher{result: &search, list: func(_, _ string) keySeq { return keys }}
	err := s.run()
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	require.Len(t, search.Keys, 1)
	require.NotEmpty(t, search.Incomplete)
}

func mustGet(t *testing.T, cache *scanCache, scan func(context.Context) *scanResult) *scanResult {
	t.Helper()
	result, err := cache.get(t.Context(), scan)
	require.NoError(t, err)
	return result
}

func TestScanCache_ReusesRecentResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache scanCache
		scan := func(context.Context) *scanResult {
			return &scanResult{duration: time.Minute, err: coordinator.ErrUnavailable}
		}
		result := mustGet(t, &cache, scan)
		time.Sleep(scanCacheTTL - 1)
		require.Same(t, result, mustGet(t, &cache, scan))
		time.Sleep(time.Nanosecond)
		require.NotSame(t, result, mustGet(t, &cache, scan))
	})
}

func TestScanCache_ShowsRecentResultDuringSlowScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const scanTime = time.Second
		var cache scanCache
		var scans atomic.Int32
		scan := func(context.Context) *scanResult {
			scans.Add(1)
			time.Sleep(scanTime)
			return new(scanResult)
		}
		first := mustGet(t, &cache, scan)
		require.NotNil(t, first)

		time.Sleep(scanCacheTTL)
		require.Same(t, first, mustGet(t, &cache, scan))
		require.Same(t, first, mustGet(t, &cache, scan))
		time.Sleep(scanTime)
		second := mustGet(t, &cache, scan)
		require.NotSame(t, first, second)
		require.EqualValues(t, 2, scans.Load())

		time.Sleep(scanCacheTTL + scanGrace)
		require.NotSame(t, second, mustGet(t, &cache, scan), "too old to show")
	})
}
