package admin_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

// This program prints the health of a cluster, its members and the changes in progress.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	defer cancel()
	cfg, err := coordinator.ClientConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	c, err := coordinator.Connect(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	cluster, err := admin.Describe(ctx, c)
	if err != nil {
		log.Print(err)
		return
	}
	if cluster.Stale {
		fmt.Println("no quorum has confirmed this view, so the cluster may be unavailable")
	}
	diagnosis := cluster.Diagnose()
	fmt.Println(diagnosis.Health, diagnosis.Problem)
	for _, m := range cluster.Members {
		fmt.Println(cluster.Label(m.ID), m.Address, m.State)
	}
	for _, step := range cluster.Pending {
		fmt.Println("pending:", step)
	}
}
