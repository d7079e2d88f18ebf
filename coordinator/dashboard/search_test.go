package dashboard

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

// searchAmong searches the given keys, and also returns how many of them it has read.
func searchAmong(t *testing.T, keys []string, text string) (result searchResult, read int) {
	t.Helper()
	list := func(prefix string) keySeq {
		return func(yield func(coordinator.KeyInfo, error) bool) {
			for _, key := range keys {
				if !strings.HasPrefix(key, prefix) {
					continue
				}
				read++
				if !yield(coordinator.KeyInfo{Key: key}, nil) {
					return
				}
			}
		}
	}
	result.Text = text
	require.NoError(t, New(Options{}).findKeys(&result, list))
	return result, read
}

func TestSearch_Matches(t *testing.T) {
	keys := []string{"a/job", "job", `say "hi"`, "tab\there"}
	for text, want := range map[string][]string{
		"job":          {"job", "a/job"},
		`"hi"`:         {`say "hi"`},
		`"say \"hi\""`: {`say "hi"`},
		`"tab\there"`:  {"tab\there"},
		`b\th`:         {"tab\there"},
		"b\th":         {"tab\there"},
		"missing":      nil,
	} {
		result, _ := searchAmong(t, keys, text)
		var found []string
		for _, row := range result.Keys {
			found = append(found, row.Key)
		}
		require.Equal(t, want, found, text)
		require.Empty(t, result.Incomplete, text)
	}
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
	require.True(t, result.More)
	require.Equal(t, maxHits+1, read)
}
