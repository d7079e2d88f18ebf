package dashboard_test

import (
	"context"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/member"
)

// This program serves a member's dashboard at http://localhost:8080/palisade/.
func Example() {
	cfg, err := member.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	// If a proxy runs on this machine or in this pod, its callers can seem to come from localhost.
	// Authorize must then be a function that authenticates them.
	d := dashboard.New(dashboard.Options{Authorize: dashboard.LocalOnly})
	cfg.Observers = append(cfg.Observers, d)

	mux := http.NewServeMux()
	mux.Handle("/palisade/", http.StripPrefix("/palisade", d))
	go func() { log.Fatal(http.ListenAndServe("localhost:8080", mux)) }()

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
