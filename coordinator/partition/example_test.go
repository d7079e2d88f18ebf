package partition_test

import (
	"context"
	"fmt"
	"log"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

var (
	ctx context.Context          // ends when the process should stop
	c   *coordinator.Coordinator // from member.Open or coordinator.Connect
)

func ExampleSet_Run() {
	set := partition.New(c, "orders", 64) // also takes acquire options, such as WithTTL
	err := set.Run(ctx, "10.0.0.1:8080", func(ctx context.Context, p int, lease *coordinator.Lease) error {
		// Work on partition p until ctx is done, and fence every write with the lease.
		<-ctx.Done()
		return nil
	})
	if ctx.Err() == nil {
		log.Print(err)
	}
}

func ExampleSet_Owner() {
	set := partition.New(c, "orders", 64)
	route := func() error {
		owner, err := set.Owner(ctx, set.Of("customer/42"))
		if err != nil {
			return err // ErrNoOwner while the partition moves: try again shortly
		}
		fmt.Println("forward to", owner.Value)
		return nil
	}
	if err := route(); err != nil {
		log.Print(err)
	}
}
