package tracing_test

import (
	"context"
	"log"

	"go.opentelemetry.io/otel"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/tracing"
)

func ExampleNew() {
	cfg := member.Config{Dir: "locks", Size: 1}
	cfg.Observers = append(cfg.Observers, tracing.New(otel.GetTracerProvider(), tracing.Options{}))
	c, err := member.Open(context.Background(), cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}
