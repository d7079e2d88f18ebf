package metrics_test

import (
	"context"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/metrics"
)

// This program serves a member's metrics at /metrics on port 8080.
func Example() {
	cfg, err := member.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	m := metrics.New()
	cfg.Observers = append(cfg.Observers, m)
	prometheus.MustRegister(m)

	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.Handler())
	go func() { log.Fatal(http.ListenAndServe(":8080", mux)) }()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	err = member.Run(ctx, cfg, func(ctx context.Context, c *coordinator.Coordinator) error {
		<-ctx.Done() // do your work until then
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}
