package dashboard

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// listOf returns a function that lists keys like Coordinator.List, and counts them in read.
func listOf(keys []coordinator.KeyInfo, read *int) func(prefix, after string) keySeq {
	return func(prefix, after string) keySeq {
		return func(yield func(coordinator.KeyInfo, error) bool) {
			for _, k := range keys {
				if !strings.HasPrefix(k.Key, prefix) || k.Key <= after {
					continue
				}
				*read++
				if !yield(k, nil) {
					return
				}
			}
		}
	}
}

// searchAmong searches the given keys, and also returns how many of them it has read.
func searchAmong(t *testing.T, keys []string, text string) (result searchResult, read int) {
	t.Helper()
	var infos []coordinator.KeyInfo
	for _, key := range slices.Sorted(slices.Values(keys)) {
		infos = append(infos, coordinator.KeyInfo{Key: key})
	}
	result.Text = text
	s := searcher{result: &result, list: listOf(infos, &read)}
	require.NoError(t, s.run())
	return result, read
}

func TestSearch_Matches(t *testing.T) {
	keys := []string{"a/job", "job", `say "hi"`, "tab\there", "z/Job", "οδος", "sp", "sp ", "hi", "x\xfe", "x\xff"}
	for text, want := range map[string][]string{
		"job":          {"job", "a/job", "z/Job"},
		"JOB":          {"job", "a/job", "z/Job"},
		"ΟΔΟΣ":         {"οδος"},
		`"sp "`:        {"sp "},
		`"hi"`:         {`say "hi"`},
		`"say \"hi\""`: {`say "hi"`},
		`"tab\there"`:  {"tab\there"},
		`b\th`:         {"tab\there"},
		"b\th":         {"tab\there"},
		`""`:           nil,
		"`hi`":         nil,
		`"X\xff"`:      {"x\xff"},
		"missing":      nil,
	} {
		result, _ := searchAmong(t, keys, text)
		var found []string
		for _, row := range result.Keys {
			found = append(found, row.Exact)
		}
		require.Equal(t, want, found, text)
		require.Equal(t, len(want), result.Matches, text)
		require.Empty(t, result.Incomplete, text)
	}
}

func TestSearch_MatchesSeparateMarks(t *testing.T) {
	const (
		composed   = "H\u00e0 N\u1ed9i"
		toneMarks  = "Ha\u0300 N\u00f4\u0323i" // as Windows types it
		decomposed = "Ha\u0300 No\u0323\u0302i"
	)
	spellings := []string{composed, toneMarks, decomposed}
	for _, key := range spellings {
		for _, text := range spellings {
			// The longer key sorts first, but the equal one is shown first.
			result, _ := searchAmong(t, []string{"City/" + key, key, "Ha Noi"}, strings.ToUpper(text))
			require.Equal(t, 2, result.Matches, "%+q in %+q", text, key)
			require.Equal(t, key, result.Keys[0].Exact, "%+q in %+q", text, key)
		}
	}

	result, _ := searchAmong(t, []string{"a/cafe\u0301"}, "cafe")
	require.Equal(t, 1, result.Matches, "a text can end before a separate mark")
}

func TestSearch_ShowsEqualKeyFirst(t *testing.T) {
	keys := []string{"user/1"}
	for i := range 1500 {
		keys = append(keys, fmt.Sprint("USER/1", i))
	}
	result, _ := searchAmong(t, keys, "USER/1")
	require.Len(t, result.Keys, maxHits)
	require.Equal(t, "user/1", result.Keys[0].Key)
	require.Equal(t, "USER/10", result.Keys[1].Key)
	require.True(t, result.More)
}

func TestSearch_BoundsItsWork(t *testing.T) {
	var keys []string
	for i := range 2 * maxSearched {
		keys = append(keys, fmt.Sprintf("a/%06d", i))
	}
	const last = "z/\x00last"
	keys = slices.Concat(keys, []string{last})

	result, read := searchAmong(t, keys, "last")
	require.Empty(t, result.Keys)
	require.Equal(t, maxSearched+1, read)
	page := renderPage(t, "find", result)
	require.Contains(t, page, "only the first 50,000 keys were searched")
	require.NotContains(t, page, "No keys in use match")

	result, _ = searchAmong(t, keys, quoteIfNeeded(last))
	require.Len(t, result.Keys, 1, "a whole key is found beyond the bound")

	result, read = searchAmong(t, keys, "/")
	require.Len(t, result.Keys, maxHits)
	require.True(t, result.More)
	require.Equal(t, maxSearched+1, read)
	require.Regexp(t, "(?s)At least 50,000 keys match.*The count is incomplete", renderPage(t, "find", result))

	result, _ = searchAmong(t, keys[:partition.MaxCount], "a/")
	require.Equal(t, partition.MaxCount, result.Matches)
	require.Empty(t, result.Incomplete)

	for i := range maxPrefixed {
		keys = append(keys, fmt.Sprintf("a/x%06d", i))
	}
	result, _ = searchAmong(t, keys, "a/")
	require.Equal(t, maxPrefixed+maxSearched, result.Matches)
	require.NotEmpty(t, result.Incomplete)
}

func TestSearch_CountsByHolder(t *testing.T) {
	lease := func(client string, delay coordinator.Delay) coordinator.Holder {
		return coordinator.Holder{Request: coordinator.Request{Process: coordinator.Process{Client: client}}, Delay: delay}
	}
	type holders = []coordinator.Holder
	keys := []coordinator.KeyInfo{
		{Key: "k/a", Holders: holders{lease("a", 0), lease("a", 0), lease("b", 0)}, Unlisted: 7},
		{Key: "k/b", Delayed: holders{lease("a", coordinator.DelayLockDelay)}},
		{Key: "k/c", Delayed: holders{lease("c", coordinator.DelayDetached)}, Group: 2},
	}
	for i := range 2 * maxHits {
		keys = append(keys, coordinator.KeyInfo{Key: fmt.Sprintf("k/d%03d", i), Holders: holders{lease("b", 0)}})
	}
	result := searchResult{Text: "k/"}
	s := searcher{result: &result, list: listOf(keys, new(int)), leaderless: map[int]bool{2: true}}
	require.NoError(t, s.run())
	require.Equal(t, []holderCount{{"client b", 2*maxHits + 1, true}, {"client a", 1, true}, {"client c", 1, false}}, result.Holders)
	require.Regexp(t, `(?s)203 keys match.*incomplete.*7 in all.*1 of these keys are unconfirmed.*no holder</td><td class="n">1<`,
		section(renderPage(t, "find", result), "holders"))
}

func TestDashboard_CountsMatchesByHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions = 150
		s := newSite(t, 3, Options{}, sameName)
		for p := range partitions {
			node := 1 + p%3/2
			s.hold(node, nil, fmt.Sprint("orders/partition/", p))
		}
		s.hold(1, []coordinator.AcquireOption{coordinator.WithShared()}, "orders/roster")
		s.hold(1, nil, "backorders/partition/0")
		require.NoError(t, s.WaitEqualDumps(testContext(t)))

		for path, want := range map[string]string{
			"find?prefix=orders/partition/": `150 keys match\s+Holder\s+Keys\s+vm#1\s+100\s+vm#2\s+50\s`,
			"find?q=ORDERS/partition/":      `151 keys match\s+Holder\s+Keys\s+vm#1\s+101\s+vm#2\s+50\s`,
		} {
			_, _, page := get(s.dashboard, path)
			text := tagPattern.ReplaceAllString(page, " ")
			require.Regexp(t, `(?s)`+want+`.*orders/partition/0`, text)
			require.NotContains(t, text, "incomplete")
		}
	})
}

// A stale list goes on without a group that has failed, so it may have skipped keys.
func TestSearch_ReportsGapAmongPrefixedKeys(t *testing.T) {
	list := func(prefix, _ string) keySeq {
		return func(yield func(coordinator.KeyInfo, error) bool) {
			if prefix == "k" && yield(coordinator.KeyInfo{Key: "k2"}, nil) {
				yield(coordinator.KeyInfo{}, coordinator.ErrUnavailable)
			}
		}
	}
	s := searcher{result: &searchResult{Text: "k"}, list: list}
	require.ErrorIs(t, s.run(), coordinator.ErrUnavailable)
	require.NotEmpty(t, s.result.Incomplete)
}
