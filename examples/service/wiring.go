package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/jackc/pgx/v5"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/observe"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/token/sqlfence/pgxfence"
)

// fenceSchema creates the tables in which the fence records the highest token.
var fenceSchema = sqlfence.Schema(sqlfence.PostgreSQL)

// coordinate writes to l whenever this process is the leader, until ctx is done or the Coordinator
// fails.
func coordinate(ctx context.Context, mux *http.ServeMux, l *ledger) error {
	var observers []coordinator.Observer
	handler := observe.Install(&observers, observe.Options{Ready: l.ready})
	mux.Handle("/", handler) // /livez, /readyz, /metrics and /dashboard/

	c, err := member.OpenOrConnect(ctx, observers...)
	if err != nil {
		return err
	}
	// When ctx ends, a spare replaces this member while the leader finishes its write and resigns.
	return c.Run(ctx, func(ctx context.Context, c *coordinator.Coordinator) error {
		return election.New(c, "service/leader").Run(ctx, l.writer, func(ctx context.Context, lease *coordinator.Lease) error {
			return l.run(ctx, int64(lease.Token()), func(ctx context.Context, tx pgx.Tx) error {
				err := pgxfence.Fence(ctx, tx, lease)
				// A former leader's token is stale as a matter of course. If the current leader's
				// is, the cluster was rebuilt or two clusters share the table. Do not exit then:
				// each member would be elected and exit in turn, and the repair needs running
				// members.
				if errors.Is(err, token.ErrStale) && lease.Held() {
					err = fmt.Errorf("the fence is ahead of this cluster, which needs an operator; see docs/fencing.md: %w", err)
				}
				return handler.RecordStale(err) // for the alert PalisadePersistentStaleWrites
			})
		})
	})
}
