package access_test

import (
	"context"
	"log"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/access"
)

func ExampleSetPolicy() {
	var admin *coordinator.Coordinator // a member, or a client with an admin certificate
	ctx := context.Background()

	err := access.SetPolicy(ctx, admin, access.Policy{Name: "billing", Lock: []string{"billing/"}, MaxTTL: 30 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
}
