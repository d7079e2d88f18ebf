package logs_test

import (
	"context"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
)

// This program logs a member's lost leases, deadlocks and leader changes as JSON.
func Example() {
	cfg, err := member.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	logger := slog.New(slog.NewJSONHandler(os.Stderr, nil))
	cfg.Logger = logger // for the member's own records, such as those about its peers
	cfg.Observers = append(cfg.Observers, logs.New(logger, logs.Options{}))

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
