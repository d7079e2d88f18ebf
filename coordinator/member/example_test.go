package member_test

import (
	"context"
	"log"

	"github.com/palisade-go/palisade/coordinator/member"
)

func ExampleConfigFromEnv() {
	ctx := context.Background()
	cfg, err := member.ConfigFromEnv()
	if err != nil {
		log.Fatal(err) // lists every invalid variable
	}
	c, err := member.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}

func ExampleOpenOrConnect() {
	ctx := context.Background()
	c, err := member.OpenOrConnect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}
