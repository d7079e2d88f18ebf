package kubelock_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"k8s.io/client-go/tools/leaderelection"

	"github.com/palisade-go/palisade/coordinator/contrib/kubelock"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token"
)

func Example() {
	const podName = "ledger-0"
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	c, err := member.Open(context.Background(), member.Config{Dir: dir, Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx, stop := context.WithCancel(context.Background())
	work := func(context.Context, token.Lease) {
		fmt.Println("leading")
		stop()
	}

	lock, err := kubelock.New(ctx, c, "ledger/controller", podName, 15*time.Second) // the LeaseDuration
	if err != nil {
		log.Fatal(err)
	}
	err = lock.Run(ctx, leaderelection.LeaderElectionConfig{
		RenewDeadline: 10 * time.Second,
		RetryPeriod:   2 * time.Second,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(ctx context.Context) { work(ctx, lock.Lease()) },
			OnStoppedLeading: func() { fmt.Println("stopped") },
		},
	})
	if err != nil {
		log.Print(err)
	}
	// Output:
	// leading
	// stopped
}
