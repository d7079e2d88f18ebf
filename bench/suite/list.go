package suite

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
)

// listPageSize is the number of keys in a full page of Coordinator.List.
const listPageSize = 256

// The metrics of the list workloads.
var (
	FirstPage        = Metric{"first page", "ms", false}
	FirstPageClient  = Metric{"first page: client", "ms", false}
	FirstPageRestart = Metric{"first page: after restart", "ms", false}
	PageP50          = Metric{"page p50", "ms", false}
	PageP99          = Metric{"page p99", "ms", false}
	PageMax          = Metric{"page max", "ms", false}
	PageClientP50    = Metric{"page p50: client", "ms", false}
	PageClientP99    = Metric{"page p99: client", "ms", false}
	PageClientMax    = Metric{"page max: client", "ms", false}
)

// listPages measures the time for a page of keys while many leases are held.
func listPages() Workload {
	return Workload{
		Name:            "list",
		Description:     fmt.Sprintf("time to list %d keys among many leases", listPageSize),
		Systems:         membersOnly,
		ClientProcesses: leaseHolders,
		Exclusive:       true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			c, ok := t.Cluster.(driver.Lister)
			if !ok {
				return nil, &UnsupportedError{"listing not supported"}
			}
			return measureList(ctx, c, t.Leases)
		},
	}
}

func measureList(ctx context.Context, c driver.Lister, n int) (Values, error) {
	leases := leaseRun{cluster: c}
	if err := leases.fill(ctx, n); err != nil {
		return nil, err
	}
	// Stats collects the garbage of the fill, which would otherwise compete with the first page.
	if _, err := c.Stats(ctx); err != nil {
		return nil, err
	}

	v := Values{}
	pageSize := min(listPageSize, leases.held/leaseHolders)
	first, err := slowestFirstPage(ctx, c, pageSize)
	if err != nil {
		return nil, err
	}
	v.setTime(FirstPage, first)

	all := driver.Listing{PageSize: pageSize, Pages: leases.held / pageSize}
	pages, err := c.List(ctx, 0, all)
	if err != nil {
		return nil, err
	}
	v.setPageTimes(pages[1:], PageP50, PageP99, PageMax)

	pages, err = c.ListOnClient(ctx, all)
	if err != nil {
		return nil, err
	}
	v.setTime(FirstPageClient, pages[0])
	v.setPageTimes(pages[1:], PageClientP50, PageClientP99, PageClientMax)

	if err := c.Restart(ctx); err != nil {
		return nil, err
	}
	first, err = slowestFirstPage(ctx, c, pageSize)
	if err != nil {
		return nil, err
	}
	v.setTime(FirstPageRestart, first)
	return v, nil
}

// slowestFirstPage reads one page on each member, starting at the keys of a different holder,
// and returns the longest time.
func slowestFirstPage(ctx context.Context, c driver.Lister, pageSize int) (time.Duration, error) {
	var slowest time.Duration
	for i := range driver.Members {
		pages, err := c.List(ctx, i, driver.Listing{After: leasePrefix(i), PageSize: pageSize, Pages: 1})
		if err != nil {
			return 0, err
		}
		slowest = max(slowest, pages[0])
	}
	return slowest, nil
}

// setPageTimes sorts pages and records their distribution.
func (v Values) setPageTimes(pages []time.Duration, p50, p99, longest Metric) {
	slices.Sort(pages)
	v.setTime(p50, pages[len(pages)/2])
	v.setTime(p99, pages[len(pages)*99/100])
	v.setTime(longest, pages[len(pages)-1])
}
