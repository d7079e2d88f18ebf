package partition

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// countPrefix begins the metadata of every lease, as in "count=64 10.0.0.1:8080". Processes of
// different releases read each other's metadata, so the format must not change.
const countPrefix = "count="

func formatMetadata(count int, value string) string {
	return countPrefix + strconv.Itoa(count) + " " + value
}

// parseMetadata is the inverse of formatMetadata. The count is 0 for a lease that was taken without
// this package.
func parseMetadata(metadata string) (count int, value string) {
	rest, hasPrefix := strings.CutPrefix(metadata, countPrefix)
	digits, value, _ := strings.Cut(rest, " ")
	count, err := strconv.Atoi(digits)
	if !hasPrefix || err != nil {
		return 0, metadata
	}
	return count, value
}

// checkCount returns an ErrCountMismatch if h has published a count other than the given one.
func checkCount(h coordinator.Holder, count int) error {
	published, _ := parseMetadata(h.Metadata)
	if published == 0 || published == count {
		return nil
	}
	return fmt.Errorf("%w: this process has %d partitions, but %v has %d: use the same count, or stop all processes with the old count first",
		ErrCountMismatch, count, h.Process, published)
}

// checkRoster returns an ErrCountMismatch if the oldest count on the roster is not the given one.
// Later processes with another count never work.
func checkRoster(roster []coordinator.Holder, count int) error {
	for _, h := range roster {
		if published, _ := parseMetadata(h.Metadata); published != 0 {
			return checkCount(h, count)
		}
	}
	return nil
}

// shareOf returns how many of count partitions belong to the holder of the roster lease self.
// roster lists the holders, oldest first. It fails if the oldest count is another one.
//
// The remainder of the division goes to the oldest processes. A new process is always the last, so
// no share grows when a process joins, and none shrinks when one leaves. Only the partitions of
// that process therefore move.
//
// The processes from the first one with another count onward have no share. Suppose that A, X and B
// join in that order, and that only X has another count. X fails and leaves as soon as it sees A.
// But if A leaves before that, X finds itself the oldest, and starts to work. So B must not work
// until X has left.
func shareOf(roster []coordinator.Holder, self token.Token, count int) (int, error) {
	if err := checkRoster(roster, count); err != nil {
		return 0, err
	}
	for i, h := range roster {
		if checkCount(h, count) != nil {
			roster = roster[:i]
			break
		}
	}
	position := slices.IndexFunc(roster, func(h coordinator.Holder) bool { return h.Token == self })
	if position < 0 {
		return 0, nil
	}
	share := count / len(roster)
	if position < count%len(roster) {
		share++
	}
	return share, nil
}
