package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/runner"
)

const (
	setName        = "orders"
	partitionCount = 12
	// itemTime is how long the work on one item takes.
	itemTime = 20 * time.Millisecond
)

// runWorker works on its share of the partitions until ctx is done or the input ends.
func runWorker(ctx context.Context, name, dir string, seeds []string) error {
	ctx, _ = runner.Commands(ctx)
	c, err := connect(ctx, dir, seeds)
	if err != nil {
		return err
	}
	defer c.Close()
	fmt.Println("ready")

	set := partition.New(c, setName, partitionCount)
	err = set.Run(ctx, name, func(ctx context.Context, p int, lease *coordinator.Lease) error {
		return consume(ctx, journalOf(dir, p), name, lease)
	})
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// consume applies the items of one partition in order, until ctx is done. The items are the numbers
// 1, 2, 3 and so on.
func consume(ctx context.Context, j journal, worker string, lease *coordinator.Lease) error {
	// Raise the fence before reading the position. Otherwise an earlier owner that was paused could
	// apply one more item after the read, and we would apply it again.
	if err := j.append(lease, worker, noItem); err != nil {
		return err
	}
	entries, err := j.read()
	if err != nil {
		return err
	}
	last := 0
	for _, e := range entries {
		last = max(last, e.Item)
	}

	for item := last + 1; ; item++ {
		select {
		case <-time.After(itemTime):
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := j.append(lease, worker, item); err != nil {
			return err
		}
	}
}
