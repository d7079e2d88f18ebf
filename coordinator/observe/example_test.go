package observe_test

import (
	"context"
	"crypto/subtle"
	"database/sql"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/observe"
	"github.com/palisade-go/palisade/token/objectfence"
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

// This example shows the dashboard to callers on any host who send a secret, such as a proxy that
// has authenticated its user.
func ExampleOptions() {
	cfg := member.Config{Dir: "locks", Size: 1}
	secret := []byte(os.Getenv("DASHBOARD_SECRET"))
	if len(secret) == 0 {
		log.Fatal("DASHBOARD_SECRET is not set")
	}

	var options observe.Options
	options.Dashboard.Authorize = func(r *http.Request) error {
		sent := []byte(r.Header.Get("Dashboard-Secret"))
		if subtle.ConstantTimeCompare(sent, secret) != 1 {
			return errors.New("wrong secret")
		}
		return nil
	}
	http.Handle("/palisade/", http.StripPrefix("/palisade", observe.Install(&cfg.Observers, options)))
}

// These come from your program.
var (
	db              *sql.DB
	schemaIsCurrent func(context.Context, *sql.DB) bool
	migrate         func(context.Context, *coordinator.Lease) error
	serve           func(context.Context, *coordinator.Coordinator) error
)

// This program migrates its database under a lock, and is ready only afterwards.
func ExampleOptions_ready() {
	cfg, err := member.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	var migrated atomic.Bool
	handler := observe.Install(&cfg.Observers, observe.Options{Ready: func(context.Context) error {
		if !migrated.Load() {
			return errors.New("waiting for the migrations")
		}
		return nil
	}})
	go func() { log.Fatal(http.ListenAndServe(":8080", handler)) }()
	err = member.Run(ctx, cfg, func(ctx context.Context, c *coordinator.Coordinator) error {
		for !schemaIsCurrent(ctx, db) {
			err := c.Do(ctx, "migrations", migrate) // migrate checks the schema again
			if ctx.Err() != nil {
				return nil
			}
			if err != nil {
				log.Print("migration failed: ", err)
				time.Sleep(time.Second)
			}
		}
		migrated.Store(true) // observe.Options.Ready fails until this is set
		return serve(ctx, c)
	})
	if err != nil {
		log.Fatal(err)
	}
}

var store objectfence.Store

// The process keeps running while its object store is down, but is not ready until the store has
// passed its check.
func ExampleOptions_objectStore() {
	ctx := context.Background()
	var cfg member.Config

	var isChecked atomic.Bool
	go func() {
		for ctx.Err() == nil {
			checking, cancel := context.WithTimeout(ctx, time.Minute)
			err := objectfence.Check(checking, store)
			cancel()
			if err == nil {
				isChecked.Store(true)
				return
			}
			log.Print(err)
			time.Sleep(time.Second)
		}
	}()
	options := observe.Options{Ready: func(context.Context) error {
		if !isChecked.Load() {
			return errors.New("waiting for the object store; see the log")
		}
		return nil
	}}
	handler := observe.Install(&cfg.Observers, options)
	log.Print(http.ListenAndServe(":8080", handler))
}
