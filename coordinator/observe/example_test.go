package observe_test

import (
	"context"
	"errors"
	"log"
	"net/http"
	"net/netip"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/observe"
)

func ExampleInstall() {
	ctx := context.Background()
	cfg, err := member.ConfigFromEnv()
	if err != nil {
		log.Fatal(err) // lists every invalid variable
	}
	handler := observe.Install(&cfg.Observers, observe.Options{})
	go func() { log.Fatal(http.ListenAndServe(":8080", handler)) }()
	c, err := member.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}

// This example shows the dashboard only to local connections, such as those of kubectl port-forward.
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
