package dashboard

import (
	"context"
	"fmt"
	"html"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// runSet runs a set in a new client until the test ends. All such clients have the same name.
func (s *site) runSet(name string, count int, value string) {
	client := s.AddClient(func(cfg *coordinator.ClientConfig) {
		cfg.Name = "worker"
		cfg.Instance = "host"
	})
	set := partition.New(client.Coordinator(), name, count)
	var running sync.WaitGroup
	s.Cleanup(running.Wait)
	running.Go(func() {
		_ = set.Run(s.Context(), value, func(ctx context.Context, _ int, _ *coordinator.Lease) error {
			<-ctx.Done()
			return nil
		})
	})
	time.Sleep(time.Second) // fixes the order on the roster
}

var tagPattern = regexp.MustCompile(`<[^>]*>`)

// textOf returns the words of a page.
func textOf(page string) string {
	return html.UnescapeString(strings.Join(strings.Fields(tagPattern.ReplaceAllString(page, " ")), " "))
}

func TestPartitions_TellsProcessesApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		for i := range 3 {
			s.runSet("orders", 64, fmt.Sprint("secret-", i))
		}
		time.Sleep(time.Minute)

		_, _, page := get(s.dashboard, "partitions?name=orders")
		require.Regexp(t, `worker/host \(1\) 22 22 [-\d ]+ client worker/host \(2\) 21 21 [-\d ]+ client worker/host \(3\) 21 21`, textOf(page))
		require.NotContains(t, page, "secret")
		_, _, body := get(s.dashboard, "json/partitions?name=orders")
		require.Contains(t, body, `"process": "client worker/host (3)"`)
		require.NotContains(t, body, "secret")

		d := New(Options{Authorize: LocalOnly, ShowMetadata: true})
		d.Attach(s.coordinator(1))
		_, _, page = get(d, "partitions?name=orders")
		require.Regexp(t, `\(1\) 22 22 [-\d ]+ secret-0`, textOf(page))
	})
}

func TestPartitions_ListsThoseOfEachProcess(t *testing.T) {
	set := setDetails{Count: 12, Processes: []ownerRow{{Process: "a", Owned: 4, Share: 6, Partitions: []int{0, 1, 2, 11}}}}
	require.Contains(t, textOf(renderPage(t, "partitions", set)), "a 4 6 0-2 11")
}

// The keys of the first set fill the table of each page.
func TestPartitions_LinksToSetsOfUnlistedKeys(t *testing.T) {
	var keys []string
	for i := range max(rowsPerPage, maxHits) {
		keys = append(keys, fmt.Sprint("a/partition/", i))
	}
	for i := range maxSetLinks {
		keys = append(keys, fmt.Sprintf("b%02d/roster", i))
	}
	pagesOf := func(keys []string) []string {
		list := func(yield func(coordinator.KeyInfo, error) bool) {
			for _, key := range keys {
				if !yield(coordinator.KeyInfo{Key: key, Holder: &coordinator.Holder{}}, nil) {
					return
				}
			}
		}
		d := New(Options{})
		v := d.view(t.Context(), noon, listOptions{})
		v.setKeys(d.scanKeys(list), nil, listOptions{sort: "key"})
		var result searchResult
		s := searcher{result: &result, list: func(_, _ string) keySeq { return list }}
		require.NoError(t, s.run())
		return []string{renderPage(t, "main", v), renderPage(t, "find", result)}
	}

	const link, notice = `href="partitions?name=`, "There are more sets"
	for _, page := range pagesOf(keys[:len(keys)-1]) {
		require.Equal(t, maxSetLinks, strings.Count(page, link))
		require.NotContains(t, page, notice)
	}
	for _, page := range pagesOf(keys) {
		require.Equal(t, maxSetLinks, strings.Count(page, link))
		require.Contains(t, page, notice)
	}
}

func TestPartitions_ShowsWhatIsUneven(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		// These starts are on the roster, and never take a partition.
		published := []coordinator.AcquireOption{coordinator.WithShared(), coordinator.WithMetadata("count=12 secret")}
		defer s.hold(1, published, "orders/roster").ReleaseAsync()
		defer s.hold(1, published, "orders/roster").ReleaseAsync()
		unrelated := []coordinator.AcquireOption{coordinator.WithShared(), coordinator.WithMetadata("secret")}
		defer s.hold(1, unrelated, "orders/partition/2").ReleaseAsync()

		_, _, page := get(s.dashboard, "partitions?name=orders")
		require.Contains(t, textOf(page), "node-1 (1) 2 starts have this name and value 0 12")
		require.Contains(t, textOf(page), "Without an owner 12")
		require.Contains(t, textOf(page), "0-1 3-11 free 2 shared node-1")
		_, _, body := get(s.dashboard, "json/partitions?name=orders")
		require.NotContains(t, page+body, "secret")
	})
}

func TestPartitions_LinkedFromKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		s.runSet(`<b>&"a b+#`, 2, "")
		for _, path := range []string{"", "find?q=partition/", "key?key=%3Cb%3E%26%22a%20b%2B%23/roster"} {
			_, _, page := get(s.dashboard, path)
			links := matches(regexp.MustCompile(`href="(partitions[^"]*)"`), page)
			require.Len(t, links, 1, path)
			status, _, setPage := get(s.dashboard, html.UnescapeString(links[0]))
			require.Equal(t, http.StatusOK, status)
			require.NotContains(t, page+setPage, "<b>&")
		}
	})
}

func TestPartitions_SaysWhyItCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		expect := func(name string, wantStatus int, want string, within time.Duration) {
			t.Helper()
			start := time.Now()
			status, _, page := get(s.dashboard, "partitions?name="+name)
			require.LessOrEqual(t, time.Since(start), within)
			require.Equal(t, wantStatus, status)
			require.Contains(t, textOf(page), want)
		}
		expect("", http.StatusBadRequest, "name has 0 bytes", 0)
		expect("other", http.StatusNotFound, "No process runs a set with this name", setTimeout)

		s.Node(2).Kill()
		s.Node(3).Kill()
		expect("orders", http.StatusServiceUnavailable, "needs a quorum in every group, and the cluster did not answer", setTimeout)
		time.Sleep(time.Minute)
		expect("orders", http.StatusServiceUnavailable, "needs a quorum in every group, and this process reaches no quorum", 0)
	})
}

func TestPartitions_CanceledRequestStopsWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		s.Node(2).Kill()
		s.Node(3).Kill()

		const patience = setTimeout / 10
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		start := time.Now()
		_, err := s.dashboard.describeSet(ctx, "orders")
		require.Equal(t, patience, time.Since(start))
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestSetCache_SharesAndBoundsReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache setCache
		slowRead := func(context.Context) *setResult {
			time.Sleep(time.Second)
			return new(setResult)
		}
		for i := range maxSets {
			set, err := cache.of(fmt.Sprint(i))
			require.NoError(t, err)
			go func() { _, _ = set.get(t.Context(), slowRead) }()
		}
		synctest.Wait()
		_, err := cache.of("one more")
		require.ErrorIs(t, err, errOverloaded)
		first, err := cache.of("0")
		require.NoError(t, err)
		require.True(t, first.isRunning(), "a second viewer finds the read of the first")

		time.Sleep(2 * time.Second)
		_, err = cache.of("one more")
		require.NoError(t, err)
		require.Len(t, cache.sets, maxSets)
		require.Contains(t, cache.sets, first, "the set that was viewed last stays")
	})
}
