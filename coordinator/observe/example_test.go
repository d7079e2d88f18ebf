package observe_test

import (
	"context"
	"errors"
	"log"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"syscall"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/observe"
)

func ExampleInstall() {
	cfg, err := member.ConfigFromEnv()
	if err != nil {
		log.Fatal(err) // lists every invalid variable
	}
	handler := observe.Install(&cfg.Observers, observe.Options{})
	go func() { log.Fatal(http.ListenAndServe(":8080", handler)) }()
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

// This example shows the dashboard only to local connections, such as those of kubectl
// port-forward.
func ExampleOptions() {
	cfg := member.Config{Dir: "locks", Size: 1}

	var options observe.Options
	options.Dashboard.Authorize = func(r *http.Request) error {
		peer, err := netip.ParseAddrPort(r.RemoteAddr)
		if err != nil || !peer.Addr().IsLoopback() {
			return errors.New("not a local connection")
		}
		return nil
	}
	http.Handle("/palisade/", http.StripPrefix("/palisade", observe.Install(&cfg.Observers, options)))
}
