package admin_test

import (
	"context"
	"log"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

func ExampleSetPolicy() {
	var operator *coordinator.Coordinator // a member, or a client with an admin certificate
	ctx := context.Background()

	err := admin.SetPolicy(ctx, operator, admin.Policy{Name: "billing", Lock: []string{"billing/"}, MaxTTL: 30 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
}
