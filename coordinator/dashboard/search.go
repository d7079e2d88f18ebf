package dashboard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	// maxHits is the maximum number of search results.
	maxHits = 100
	// maxSearched is the number of keys that a search compares with its text. An open page repeats
	// its search at every update.
	maxSearched = 50_000
)

// searchResult is the data of the search page.
type searchResult struct {
	Prefix string  `json:"prefix"`
	Text   string  `json:"text"`
	Keys   keyRows `json:"keys"`
	More   bool    `json:"more"` // more than maxHits keys match
	// Incomplete says why some keys were not searched, and is empty if all were.
	Incomplete string `json:"incomplete,omitempty"`

	Health overview `json:"-"` // see Dashboard.health
}

// search finds the keys that start with prefix and contain text, apart from the spaces around text.
// If it fails, it also returns the keys that it has found.
func (d *Dashboard) search(ctx context.Context, prefix, text string) (searchResult, error) {
	result := searchResult{Prefix: prefix, Text: strings.TrimSpace(text), Keys: keyRows{}}
	a := d.attached.Load()
	if a == nil {
		return result, nil
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	err := d.findKeys(&result, func(prefix string) keySeq { return listKeys(ctx, a.node, prefix) })
	result.Keys.markLeaderless(leaderlessGroups(a.node))
	return result, err
}

// findKeys fills in the result for its Prefix and Text.
//
// The keys that start with the text come first. They can be listed directly, so a whole key is
// found among any number of keys. Finding the text elsewhere in a key takes a bounded scan.
func (d *Dashboard) findKeys(result *searchResult, list func(prefix string) keySeq) error {
	now := time.Now()
	var found []string
	add := func(k coordinator.KeyInfo) {
		switch {
		case slices.Contains(found, k.Key):
		case len(found) == maxHits:
			result.More = true
		default:
			found = append(found, k.Key)
			result.Keys = append(result.Keys, d.key(k, now))
		}
	}

	if result.Text != "" {
		for k, err := range list(result.Prefix + unquoteIfQuoted(result.Text)) {
			// The text may be too long for a prefix, or one that a client's policy denies. The
			// scan below reports the errors that matter.
			if err != nil {
				break
			}
			add(k)
			if result.More {
				return nil
			}
		}
	}

	searched := 0
	for k, err := range list(result.Prefix) {
		if err != nil {
			result.Incomplete = describeReadError(err)
			return err
		}
		if searched == maxSearched {
			result.Incomplete = fmt.Sprintf("only the first %s keys were searched; to find a later one, enter its beginning", formatCount(maxSearched))
			break
		}
		searched++
		if strings.Contains(k.Key, result.Text) || strings.Contains(quoteIfNeeded(k.Key), result.Text) {
			add(k)
		}
		if result.More {
			break
		}
	}
	return nil
}

// unquoteIfQuoted reverses quoteIfNeeded.
func unquoteIfQuoted(s string) string {
	if unquoted, err := strconv.Unquote(s); err == nil {
		return unquoted
	}
	return s
}

// describeReadError explains the failure of a read that was limited to readTimeout.
func describeReadError(err error) string {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("the cluster did not answer within %v", readTimeout)
	}
	return err.Error()
}
