package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/partition"
)

const (
	pollInterval = 100 * time.Millisecond
	stepTimeout  = time.Minute
)

// A reporter observes the workers through the set's owners and the journals.
type reporter struct {
	out io.Writer
	dir string
	set *partition.Set

	// reported has, for each partition, the index of the last entry that a report has covered.
	reported [partitionCount]int
}

// report waits until the named workers have even shares and work on them. It prints the shares, and
// the moves and the longest pause since the last report.
func (r *reporter) report(ctx context.Context, workers ...string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	var shares map[string][]int
	for !isEven(shares, workers) {
		time.Sleep(pollInterval)
		var err error
		if shares, err = r.activeShares(ctx); err != nil {
			return err
		}
	}
	for _, worker := range workers {
		fmt.Fprintln(r.out, worker, "owns", shares[worker])
	}

	moves := 0
	var longestPause time.Duration
	for p := range partitionCount {
		entries, err := journalOf(r.dir, p).read()
		if err != nil {
			return err
		}
		for i := r.reported[p] + 1; i < len(entries); i++ {
			previous, e := entries[i-1], entries[i]
			if e.Worker != previous.Worker {
				moves++
				longestPause = max(longestPause, e.At.Sub(previous.At))
			}
		}
		r.reported[p] = len(entries) - 1
	}
	fmt.Fprintf(r.out, "moves: %d, longest pause: %v\n", moves, longestPause.Round(time.Millisecond))
	return nil
}

// activeShares returns, by worker, the partitions that it owns and has written to.
func (r *reporter) activeShares(ctx context.Context) (map[string][]int, error) {
	owners, err := r.set.Owners(ctx)
	if err != nil {
		return nil, err
	}
	shares := map[string][]int{}
	for p, owner := range owners {
		entries, err := journalOf(r.dir, p).read()
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(entries, func(e entry) bool { return e.Token == owner.Token }) {
			shares[owner.Value] = append(shares[owner.Value], p)
		}
	}
	return shares, nil
}

// isEven reports whether each of workers has its share. Their number divides partitionCount.
func isEven(shares map[string][]int, workers []string) bool {
	return !slices.ContainsFunc(workers, func(worker string) bool {
		return len(shares[worker]) != partitionCount/len(workers)
	})
}

// checkItems fails unless each journal has the items 1, 2, 3 and so on, once each and in order.
func (r *reporter) checkItems() error {
	total := 0
	for p := range partitionCount {
		entries, err := journalOf(r.dir, p).read()
		if err != nil {
			return err
		}
		entries = slices.DeleteFunc(entries, func(e entry) bool { return e.Item == noItem })
		for i, e := range entries {
			if e.Item != i+1 {
				return fmt.Errorf("partition %d: %s applied item %d after item %d", p, e.Worker, e.Item, i)
			}
		}
		total += len(entries)
	}
	fmt.Fprintf(r.out, "%d items were applied, and none was lost or applied twice\n", total)
	return nil
}
